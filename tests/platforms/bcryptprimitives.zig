// Wine 8 lacks this library of Windows 10. Without it, gRPC's TLS aborts, and packages written in Rust do not load.
extern "advapi32" fn SystemFunction036(data: [*]u8, size: u32) u8;

export fn ProcessPrng(data: [*]u8, size: usize) i32 {
    return SystemFunction036(data, @intCast(size));
}
