"""``swarm each``, which runs a shell command for each input.

``in_place`` runs the commands of a ``templates.Template`` in the working directory. Otherwise, ``planning`` builds them
with the files of ``selection``, and ``jobs`` submits them as calls of ``running``. That gives each a ``workspace``, has
``tracing`` record what it misses, and returns its ``outputs``. Here, ``gaps`` judges the record, ``saving`` writes the
files, and ``journal`` remembers them for the next run. ``formats`` has what is sent and stored.
"""
