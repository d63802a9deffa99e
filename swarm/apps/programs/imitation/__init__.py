"""The guesses about the state that a program's calls inherit. This package is frozen.

The standard pool's processes inherit the program's state, such as the settings of libraries. Workers do not, and a
resumed run cannot compare it, because Python has no list of that state. This package therefore guesses: it searches
source code, watches the variables of libraries, and repeats the changes on workers or keeps the calls here.

No such search can be complete, and each further rule makes the others harder to predict. These checks remain because
the docs promise them. A difference outside the contract in the drop-ins' reference gets no new rule, and
``tests/project/test_frozen.py`` fails if this package grows.

- ``workers``, ``libraries`` and ``definitions``: the steps that workers get, and the reasons to keep calls here.
- ``inheritance`` and ``settings``: the comparison with an earlier run.
- ``library_watch``, ``library_changes``, ``library_values`` and ``class_setups``: the watching of libraries.
- ``library_sites``, ``effects``, ``stores``, ``script``, ``sources`` and ``uses``: the searches of source.
"""
