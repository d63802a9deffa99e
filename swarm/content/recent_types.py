"""The built-in types that only recent versions of Python have. On other versions, their tuples are empty."""

import builtins
import sys
import types
from typing import Any

#: The type of ``t"…"``, and that of its fields.
TEMPLATES: tuple[Any, ...] = ()
INTERPOLATIONS: tuple[Any, ...] = ()
FROZEN_DICTS: tuple[Any, ...] = ()
SENTINELS: tuple[Any, ...] = ()
#: What a module's dictionary has for a ``lazy import``, until its first use.
LAZY_IMPORTS: tuple[Any, ...] = ()

if sys.version_info >= (3, 14):
    from string import templatelib

    TEMPLATES = (templatelib.Template,)
    INTERPOLATIONS = (templatelib.Interpolation,)
if sys.version_info >= (3, 15):
    FROZEN_DICTS = (builtins.frozendict,)
    SENTINELS = (builtins.sentinel,)
    LAZY_IMPORTS = (types.LazyImportType,)
