"""The scenarios, each with its systems, its workload and its oracle."""
