"""The command `quipu-worker`: a supervisor holds the locks, and child processes run the handlers.

- `options`: the command line.
- `application`: imports the user's code, in every process.
- `monitoring`: `/ready` and `/metrics`.
- `channel`: the messages between the supervisor and a child.
- `child_main`: the program of a child.
- `child`: the supervisor's handle of one child.
- `pool`: the runner, which distributes the jobs and replaces children.
- `command`: the program of the supervisor.
"""
