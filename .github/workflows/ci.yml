# The part of the suite that fits a hosted runner. .ci/run runs all of it, on Debian 12.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  # The reasons for which a test may skip, one on each line. Any other skip fails its job.
  ALLOWED_SKIPS: |
    the kernel lacks TUN_F_UDP_TUNNEL_GSO

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: oldstable
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make --keep-going check lint

  govulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: oldstable
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - run: make vulncheck

  unit:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # compatibility tests use earlier commits
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: oldstable
          check-latest: true
          cache-dependency-path: "**/go.sum"
      # Some tests create a user namespace as an ordinary user, which Ubuntu restricts.
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # The tests create network namespaces, so they need root.
      - run: sudo --preserve-env=CI,ALLOWED_SKIPS env "PATH=$PATH" make --keep-going unit unit-race RACE=1

  scenarios:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        area: [containers, diagnostics, faults, guides, membership, networks, security, services, underlay, upgrades]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # compatibility tests use earlier commits
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: oldstable
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: sudo --preserve-env=CI,ALLOWED_SKIPS env "PATH=$PATH" make scenarios AREA=${{ matrix.area }}
