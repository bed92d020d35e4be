#!/bin/bash
# Runs the latest release's scenarios against this build, with only the edits in compat.patch.
# The arguments go to `go test`. AREA selects one package of e2e/scenarios.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD

commit=$(sed -n 's/^\tCommit = "\(.*\)"$/\1/p' e2e/released/released.go)
if ! git cat-file -e "$commit^{commit}"; then
	echo "the history lacks the latest release, commit $commit; run 'git fetch --unshallow'" >&2
	exit 1
fi

tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
chmod 755 "$tree" # some scenarios run heddle as another user

# Some scenarios compile heddle or its Go client themselves, so the tree has the current source. The
# release supplies the scenarios, and the manual and the examples that they replay.
released=(e2e internal/testenv README.md docs deploy/examples deploy/ansible)
git clone --quiet --shared --no-checkout . "$tree"
git ls-files -z --cached --others --exclude-standard -- "${released[@]/#/:!}" |
	tar -c --null --ignore-failed-read -T - | tar -x -C "$tree"
git archive "$commit" "${released[@]}" | tar -x -C "$tree"

mkdir -p bin/released "$tree/bin"
cp bin/heddle* "$tree/bin"
ln -s "$root/bin/released" "$tree/bin/released"

cd "$tree"
git apply --allow-empty tools/compat.patch
areas=(e2e/scenarios/*/main_test.go)
scenarios=(-p ${#areas[@]} ./e2e/scenarios/... -packages ${#areas[@]})
if [ -n "${AREA:-}" ]; then
	scenarios=("./e2e/scenarios/$AREA" -packages 1)
fi
export ALLOWED_SKIPS="${ALLOWED_SKIPS:+$ALLOWED_SKIPS$'\n'}needs a build from before the latest release"
"$root/bin/testreport" "$@" "${scenarios[@]}"
