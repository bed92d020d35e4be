#!/bin/sh
# Usage: fuzz.sh REGEXP TIME
# Runs each matching fuzz target in turn, because go test fuzzes only one at a time.
set -eu
targets=$(grep -r -o --include='*_test.go' '^func Fuzz[[:alnum:]_]*' . | sed 's,/[^/]*:func ,:,' | sort | grep -E "$1") ||
	{ echo "no fuzz target matches '$1'" >&2; exit 1; }
for target in $targets; do
	echo "$target"
	"${GO:-go}" test -vet=off -run '^$' -fuzz "^${target#*:}\$" -fuzztime "$2" "${target%:*}"
done
