"""Where each flow is in its life, and what it waits for.

| module       | job                                                                                  |
|--------------|--------------------------------------------------------------------------------------|
| `conditions` | names every reason to wait, with its sentence and its time limit                     |
| `alerts`     | names every problem and warning of the status, with its remedy                       |
| `waits`      | keeps what one task waits for and since when, and reads that from a heartbeat        |
| `phases`     | derives a flow's phase from its stored rows                                          |

- A part that can hold a task up offers a `Check`, which returns a `Reason` or None.  The task is built with its checks.
- A task is `waiting` only with a reason, which it gives to `Worker.wait_for`.  The heartbeat carries it to the status.
- A check that is repeated within a write raises `MustWait`, which counts as such a wait.
- A failure is no wait: it has an error and a backoff.  A pause is none either, since it awaits nothing.
"""
