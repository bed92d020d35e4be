# Publishes the files of `make packages` for a tag that `make release` has created. install.sh
# downloads them from the latest release. e2e/scenarios/guides/release_test.go runs the same commands.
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
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the version comes from the tags
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: oldstable # a fixed version would lose its security fixes, and then fail the scan
          check-latest: true
          cache: false # other jobs can write to it
      - run: make release-files VERSION="$GITHUB_REF_NAME"
      - run: make publish VERSION="$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
