"""The hub's simulator: real hubs on real nodes, in one thread and on a virtual clock, with systems in memory."""
