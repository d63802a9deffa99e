"""``swarm each``, which runs a shell command for each input, as a call of a pool.

``planning`` turns a ``templates.Template`` and its inputs into commands, ``jobs`` submits those, and workers import
only ``running``. ``saving`` writes the outputs, and ``journal`` remembers them for the next run.
"""

from typing import Final

#: The name of the calls, by which their job is recognised.
FUNCTION_NAME: Final = "swarm.each"
