"""The caller's search for what calls need: their globals, their shared arguments, and objects that cannot leave."""
