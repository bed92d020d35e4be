#!/bin/sh
# Runs govulncheck, with the arguments, on each binary in the archives of dist/. Unlike the source, a
# binary has the vulnerabilities of the toolchain that built it.
set -eu
cd "$(dirname "$0")/.."
unpacked=$(mktemp -d)
trap 'rm -rf "$unpacked"' EXIT

for archive in dist/*.tar.gz dist/*.zip; do
	[ -e "$archive" ] || continue
	dir=$unpacked/${archive#dist/}
	mkdir "$dir"
	case $archive in
	*.zip) busybox unzip -q "$archive" -d "$dir" ;;
	*) tar -xzf "$archive" -C "$dir" ;;
	esac
done

binaries=$(cd "$unpacked" && go version . | cut -d : -f 1)
[ -n "$binaries" ] || { echo "dist/ has no archive with a binary; run 'make packages'" >&2; exit 1; }
for binary in $binaries; do
	echo "$binary:"
	go tool -modfile=tools/go.mod govulncheck -mode=binary "$@" "$unpacked/$binary"
done
