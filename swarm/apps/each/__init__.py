"""``swarm each``, which runs a shell command for each input.

``planning`` turns a ``templates.Template`` and its inputs into commands. ``in_place`` runs those in the working
directory. Otherwise, ``jobs`` submits them as calls of ``running``, which gives each a ``workspace``, and has
``tracing`` record what it misses. ``gaps`` judges that, ``saving`` writes the outputs, and ``journal`` remembers them
for the next run. ``formats`` has what is sent and stored.
"""

from typing import Final

#: The name of the calls, by which their job is recognised.
FUNCTION_NAME: Final = "swarm.each"
