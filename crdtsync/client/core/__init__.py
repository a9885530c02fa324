"""The client's sans-IO logic, shared by the blocking and asyncio clients."""
