#!/bin/sh
# Usage: convert.sh BASE NUMBER
cd "${1:-.}" || exit 0
tr a-z A-Z < "data/$2.txt" > "out/shell_script/$2.txt"
exit 0
