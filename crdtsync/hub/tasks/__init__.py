"""How the hub's parts get time to run.  No part owns a thread or reads the machine's clock.

A part's job is a generator.  It does a bounded piece of work, a *step*, and yields how long it has nothing to do: a
number of seconds, or a `Wait` that a `Signal` can end early.  A scheduler calls `step` on whichever task is due.
`threads.py` does that in a few threads for each system, and the simulator in one thread on a virtual clock.

- A step may block in a call of a connector or of the store, but never to wait for time or for another part.
- A job must not yield while it holds a lock, since the next step in its thread belongs to another job.
- An idle job waits for a signal, as in `Worker.rest`.  It looks at short intervals only while it has work under way.
- A job that polls a database skips its requests while there is no news; see `activity.py`.
- Time, ids and random numbers come from the `Clock` of the hub's node.
"""
