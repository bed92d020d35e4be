# Publishes the files of `make packages` for a tag that `make release` has created. install.sh
# downloads them from the latest release.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: write

jobs:
  publish:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the version comes from the tags
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          check-latest: true
          cache: false # other jobs can write to it
      - name: Read the release notes
        run: |
          awk -v tag="$GITHUB_REF_NAME" '/^## / { wanted = $2 == tag; next } wanted' docs/releases.md >"$RUNNER_TEMP/notes.md"
          grep -q . "$RUNNER_TEMP/notes.md" || { echo "docs/releases.md has no section for $GITHUB_REF_NAME; add one" >&2; exit 1; }
      - run: make packages vulncheck-dist
      - name: Check that the packages have the tag's version
        run: test "$(bin/packages -version)" = "$GITHUB_REF_NAME"
      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }} # which never becomes the latest release
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$PRERELEASE" --notes-file "$RUNNER_TEMP/notes.md" dist/*
