"""Runs the Lua scripts of Redis clients, with Lua 5.1 from the library lupa.

    cache           the scripts that clients have sent, by their digest
    allowance       how long a script may run
    interpreter     the Lua state, and Python's side of a run
    sandbox.lua     what a script can see, and its limits of time and memory
    resp.lua        converts between Lua's values and the wire format
    patterns.lua    string patterns that the time limit can interrupt

bit.lua, cjson.lua, cmsgpack.lua and struct.lua are the libraries that Redis adds to Lua.

RULE: only strings and numbers pass between Python and a script, so it can reach no Python object.
RULE: a script can change nothing that a later script sees, except through Redis commands.
"""
