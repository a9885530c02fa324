-- Builds the globals that scripts see, and runs scripts within their limits.
--
-- A hook checks the limits. It cannot interrupt a function that is written in C, so those that can run for long
-- without allocating memory are wrapped. Coroutines would escape it, and are left out.

local modules, run_command, digest_of, is_out_of_time, BYTES_MAX, COMMAND_BYTES_MAX = ...
local resp, patterns = modules.resp, modules.patterns

local HOOK_INSTRUCTIONS = 100
local LARGE_BYTES, LARGE_HOOK_INSTRUCTIONS = 2 ^ 24, 20 -- with so much memory, one instruction can take long
local ITEMS_MAX = BYTES_MAX / 16 -- no array can have more
local REPL_ALL = 3
local ONLY_CHECK = 0 -- in place of the protocol's version, it asks whether the user may run a command
local COLLECTOR_SETTINGS = { stop = 0, restart = 0, setpause = 200, setstepmul = 200 } -- and what Lua answers
local SOURCE = "@user_script"
local select, type, unpack = select, type, unpack
local sethook, decode, encode = debug.sethook, resp.decode, resp.encode

local scripts = {} -- the compiled ones, by digest
local running, client_version, version, is_timed, stopped, outcome -- of the present run

-- Limits

local function stop()
  sethook()
  stopped = true
  error("stopped", 0)
end

local function check_limits()
  local is_large = gcinfo() * 1024 > LARGE_BYTES
  if is_large then sethook(check_limits, "", LARGE_HOOK_INSTRUCTIONS) end
  if (is_timed or is_large) and is_out_of_time() then stop() end
  is_timed = true -- the usual script of a few commands ends before the second check, and does without the clock
  if gcinfo() * 1024 > BYTES_MAX then
    collectgarbage()
    if gcinfo() * 1024 > BYTES_MAX then stop() end
  end
end

-- Pass on a string that may be long. The hook must learn of it before a hundred instructions have worked on it.
local function noted(text)
  if gcinfo() * 1024 > LARGE_BYTES then check_limits() end
  return text
end

-- Pass on the results of a script's pcall, which must not catch the end of its run.
local function caught(succeeded, ...)
  if succeeded then return true, ... end
  local problem = ...
  if stopped or problem == "not enough memory" then stop() end
  check_limits() -- the error may be that the stack had no room for the hook
  return false, type(problem) == "table" and rawget(problem, "err") or problem
end

local function check_span(first, last)
  first, last = tonumber(first), tonumber(last)
  if not (first and last and math.abs(first) <= ITEMS_MAX and math.abs(last) <= ITEMS_MAX) then
    error("position out of bounds", 3)
  end
end

-- Tables that all scripts share

local shared = {}

local function refuse_change() error("Attempt to modify a readonly table", 2) end

local function read_only(contents)
  local view = setmetatable({}, { __index = contents, __newindex = refuse_change, __metatable = false })
  shared[view] = true
  return view
end

local function with(library, names, own)
  for name in string.gmatch(names, "%S+") do own[name] = library[name] end
  return own
end

local strings = with(patterns, "find gmatch gsub match", {
  rep = function(text, count) return text == "" and "" or noted(string.rep(text, count)) end,
})
with(string, "byte char format len lower reverse sub upper", strings)

local tables = with(table, "getn maxn", {
  concat = function(...) return noted(table.concat(...)) end,
  insert = function(items, ...)
    if shared[items] then refuse_change() end
    if select("#", ...) > 1 then check_span(..., #items) end
    return table.insert(items, ...)
  end,
  foreach = function(items, visit) return table.foreach(items, function(...) return visit(...) end) end,
  foreachi = function(items, visit) return table.foreachi(items, function(...) return visit(...) end) end,
  remove = function(items, position)
    check_span(1, #items)
    return table.remove(items, position)
  end,
  sort = function(items, precedes)
    table.sort(items, function(one, other)
      if precedes then return precedes(one, other) end
      return one < other
    end)
  end,
})

-- The table `redis`

local function failure(text) return { err = "ERR " .. text } end

-- Run a command whose arguments have not been checked. Return the encoded reply, a number, or nil to stop the script.
local function run_checked(mode, ...)
  local request, size = { ... }, 0
  for index = 1, select("#", ...) do
    local argument = request[index]
    if type(argument) == "string" then
      size = size + #argument -- Python gets a copy of each, even if they are one string here
    elseif type(argument) == "number" then
      local is_small_integer = argument % 1 == 0 and argument > 0 and argument < 2 ^ 31 -- which prints much faster
      request[index] = string.format(is_small_integer and "%d" or "%.17g", argument)
    else
      return "-ERR Lua redis lib command arguments must be strings or integers\r\n"
    end
  end
  if size > COMMAND_BYTES_MAX then return "-ERR a command may have " .. COMMAND_BYTES_MAX .. " bytes\r\n" end
  return run_command(mode, unpack(request))
end

-- Make redis.call if it `raises` errors, or else redis.pcall. A `mode` replaces the version of the protocol.
local function caller(raises, mode)
  return function(...)
    local count, name, key, value = select("#", ...), ...
    if count == 2 then value = "" end
    -- Most commands are two or three strings, which need no table.
    local is_plain = count <= 3 and type(name) == "string" and type(key) == "string" and type(value) == "string"
    local run = is_plain and #name + #key + #value <= COMMAND_BYTES_MAX and run_command or run_checked
    local reply = run(mode or version, ...) or stop()
    if type(reply) == "number" then return reply end
    reply = noted(decode(reply, 1))
    if raises and type(reply) == "table" and reply.err then error(reply) end
    return reply
  end
end

local check_command = caller(true, ONLY_CHECK)

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = REPL_ALL,
  REDIS_VERSION = "7.0.0", REDIS_VERSION_NUM = 0x070000,
  call = caller(true),
  pcall = caller(false),
  acl_check_cmd = function(...) return check_command(...) == 1 end,
  error_reply = function(text)
    text = string.gsub(text, "^%-", "")
    return { err = string.find(text, " ", 1, true) and text or "ERR " .. text }
  end,
  status_reply = function(text) return { ok = text } end,
  sha1hex = function(text) return digest_of(string.sub(text, 1)) or stop() end,
  setresp = function(chosen)
    if chosen ~= 2 and chosen ~= 3 then error({ err = "ERR RESP version must be 2 or 3." }) end
    version = chosen
  end,
  replicate_commands = function() return true end, -- which is always so
  set_repl = function(targets)
    if targets ~= REPL_ALL then error(failure("A node replicates every write, so only REPL_ALL is possible.")) end
  end,
  breakpoint = function() return false end, -- as in Redis outside its debugger
  debug = function() end,
  log = function() end, -- its text could have secrets or personal data
}

-- The globals

local globals = {
  bit = read_only(modules.bit),
  cjson = read_only(modules.cjson),
  cmsgpack = read_only(modules.cmsgpack),
  math = read_only(math),
  redis = read_only(redis),
  string = read_only(strings),
  struct = read_only(modules.struct),
  table = read_only(tables),
  pcall = function(...) return caught(pcall(...)) end,
  xpcall = function(work, handler) -- Lua's own would run the handler inside the hook, where no hook runs
    local function handled(succeeded, ...)
      if succeeded then return true, ... end
      return false, (handler(...))
    end
    return handled(caught(pcall(work)))
  end,
  collectgarbage = function(option) -- the collector's settings would outlast the script, so they are ignored
    if option == "count" then return collectgarbage(option) end
    if option == nil or option == "collect" or option == "step" then
      collectgarbage()
    elseif not COLLECTOR_SETTINGS[option] then
      error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(option) .. "')", 2)
    end
    check_limits()
    return option == "step" or COLLECTOR_SETTINGS[option] or 0
  end,
  rawset = function(items, key, value)
    if shared[items] then refuse_change() end
    return rawset(items, key, value)
  end,
  unpack = function(items, first, last)
    check_span(first or 1, last or #items)
    return unpack(items, first, last)
  end,
}
with(_G, "_VERSION assert error getmetatable ipairs next pairs rawequal rawget select setmetatable", globals)
with(_G, "gcinfo tonumber tostring type", globals)
globals._G = read_only(globals)
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
debug.setmetatable("", { __index = strings, __metatable = false })

-- Running

-- Return the reason why a script does not compile, or nil.
local function compile(digest, source)
  if string.byte(source) == 27 then return "bytecode is not accepted" end
  local script, problem = loadstring(source, SOURCE)
  scripts[digest] = script and setfenv(script, globals._G)
  return problem
end

-- Make the reply for a script's error. No hook runs here, so it must call no code of the script.
local function describe(problem)
  sethook()
  local text, place = type(problem) == "table" and rawget(problem, "err"), ""
  if type(text) ~= "string" then
    text = "ERR " .. ((type(problem) == "string" or type(problem) == "number") and problem or "unknown error")
  end
  for level = 2, 10 do
    local frame = debug.getinfo(level, "Sl")
    if frame and frame.source == SOURCE then
      place = ", on " .. SOURCE .. ":" .. frame.currentline
      break
    end
  end
  outcome = resp.line("-", string.sub(text, 1, 4096) .. " script: " .. running .. place .. ".")
end

local function execute()
  sethook(check_limits, "", HOOK_INSTRUCTIONS)
  local result = scripts[running]()
  outcome = encode(result, client_version, version, 0)
  sethook()
end

-- Return a script's reply, or nil if a limit has stopped it.
-- The keys and arguments follow one by one, or without `key_count` as two tables.
local function run(digest, protocol, key_count, ...)
  running, client_version, version, is_timed, stopped, outcome = digest, protocol, 2, nil, nil, nil
  if key_count then
    globals.KEYS = key_count == 1 and { (...) } or { unpack({ ... }, 1, key_count) }
    globals.ARGV = { select(key_count + 1, ...) }
  else
    globals.KEYS, globals.ARGV = ...
  end
  if not xpcall(execute, describe) then sethook() end -- Lua calls no handler when it is out of memory
  if not stopped then return outcome end
end

local function clear()
  scripts, outcome, globals.KEYS, globals.ARGV = {}, nil, nil, nil
  collectgarbage()
end

return compile, run, clear
