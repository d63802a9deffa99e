"""``swarm python --on``, which starts workers on any machine where the user can start a shell.

Each program has a *hub*: a process with a private root, and one connection for each place. A connection runs the
place's command, prepares the host through its shell, and then starts an *agent* there. The agent runs an ordinary
worker, and carries that worker's traffic over the command's input and output, which is the *link*.

In the program:

- ``places``: the values of ``--on`` and ``--with-local``.
- ``client``: the start of the hub, and the requests to it.

In the hub, which ``rendezvous.apps.programs.private`` starts:

- ``hub``: the connections, and the answers to the program.
- ``trust``: the hosts that the user has added.
- ``messages``: what the user reads.
- ``lifecycle``: the decisions when to start, retry and release workers.
- ``connection``: one run of a place's worker, and its interface to the root.
- ``commands`` and ``shell``: the place's command, and the conversation with its shell.
- ``setup``: the choice of what the host needs. ``sameness`` checks what it already shares with this machine.
- ``supplies``: what the setups of all hosts share.
- ``file_server``: the files that added hosts ask for.
- ``archives`` and ``downloads``: what it lacks. ``uplink`` decides which host gets that first.
- ``peers``: the exchange of large inputs between hosts.
- ``effects``: the records of calls that run in place.
- ``askpass``: the prompts of ``ssh``.

On the host:

- ``agent``, ``index`` and ``workspace``: the worker's surroundings.

Both ends use ``link``, which has their protocol, and ``resumable``.
"""
