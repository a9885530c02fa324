/* Wine 8 lacks this library of Windows 10. Without it, gRPC's TLS aborts, and packages written in Rust do not load. */
#include <windows.h>
#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE data, SIZE_T size) { return RtlGenRandom(data, (ULONG)size); }
