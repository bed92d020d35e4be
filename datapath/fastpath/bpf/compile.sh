#!/bin/sh
# Compiles fastpath.c into the file that is named. The same compiler gives the same bytes anywhere.
# Debian 12: apt-get install clang-14 llvm-14 libbpf-dev
set -eu
out=$(realpath "$1")
cd "$(dirname "$0")"
clang-14 -target bpfel -mcpu=v2 -O2 -g -Wall -Werror -fno-strict-aliasing \
	-fdebug-compilation-dir=. -I"/usr/include/$(uname -m)-linux-gnu" -c fastpath.c -o "$out"
llvm-strip-14 -g "$out" # BTF stays
