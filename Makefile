# `make help` lists the targets. Tests that need root's capabilities are skipped without them.

PREFIX  ?= /usr/local
DESTDIR ?=
PROGRAM ?= bin/heddle
CLIENT  ?= $(PROGRAM)-client
GO      ?= go
RUN     ?= .
# One package of e2e/scenarios, such as containers.
AREA    ?=
ROUNDS  ?= 20
NODES   ?= 50
RESTARTED ?= 200
FUZZTIME ?= 30s
# Without -short, `make vm` repeats every kernel test under emulation.
VMFLAGS ?= -short
# With RACE=1, `make test` uses the race detector wherever there are goroutines.
RACE    ?=

# Every target uses the same flags, so that nothing is compiled twice.
GOFLAGS ?= -trimpath
export GOFLAGS
export CGO_ENABLED := 0

# The compiler, the linters and the unit tests spend much of their time on collecting small heaps. The
# daemons under test do not inherit this.
check-slow precompile-race unit race-kernel race-others: export GOGC := 400
check-slow precompile-race unit race-kernel race-others: export GOMEMLIMIT := 3GiB

VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
COMMIT  := $(shell git rev-parse HEAD 2>/dev/null)
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT)
BUILD   := $(GO) build -trimpath -ldflags '$(LDFLAGS)'
TOOL    := $(GO) tool -modfile=tools/go.mod

TEST     := bin/testreport -vet=off -count=1
MODULE   := github.com/heddle-net/heddle
PACKAGES  = $(filter-out $(MODULE)/e2e/scenarios/% %/e2e/vm %/e2e/robustness,$(shell $(GO) list ./...))

# All packages of scenarios start at once, and share the slots of -parallel (see e2e/harness).
AREAS     := $(if $(AREA),1,$(words $(wildcard e2e/scenarios/*/main_test.go)))
SCENARIOS := -p=$(AREAS) ./e2e/scenarios/$(or $(AREA),...) -packages=$(AREAS)

# tier runs the tests that declare a tier; see CONTRIBUTING.md. Its flags must have the form -name=value.
tier = bin/testreport -tier=$(1) -vet=off -count=1 -run='$(RUN)'

# matching returns the packages whose source matches a regular expression.
matching      = $(filter $(patsubst ./%/,$(MODULE)/%,$(dir $(shell grep -rlE --include='*.go' $(1) .))),$(PACKAGES))
CONCURRENCY  := '^\s*go |\.Go\b|"sync(/atomic)?"|synctest'
# These import sync, but neither they nor their tests start a goroutine.
SEQUENTIAL   := $(MODULE)/cluster/state $(MODULE)/overlay/manifest
RACE_PACKAGES = $(filter-out $(SEQUENTIAL),$(call matching,$(CONCURRENCY)))
# These packages have tests that the race detector's run leaves out.
PARTLY_RACED  = $(filter $(RACE_PACKAGES),$(call matching,'^//go:build .*!race|testing\.Short'))

.PHONY: help build generate check test test-all test-extended test-release race fuzz e2e scenarios slow vm mutants soak soak-leaks scale scale-figures sim demo demo-shell bench figures
.PHONY: compat compat-plans release-scenarios vm-release robustness robustness-ci unit race-ci unit-race race-kernel race-others core build-race third-party vm-ci vm-qemu vm-systemd vm-image engines vulncheck vulncheck-dist
.PHONY: cli build-demo cluster install uninstall packages release clean fmt setup setup-all setup-release build-arm64 vm-kernels reporter need-go need-build need-root
.PHONY: release-files publish packager releaser lint check-quick check-slow check-tools precompile precompile-race

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1|/p' $(MAKEFILE_LIST) | while IFS='|' read -r t d; do printf '%-14s %s\n' "$$t" "$$d"; done

build: build-demo ## build bin/heddle (static), bin/heddle-client (the same without the daemon), bin/heddle-demo and bin/heddle-peers
	$(BUILD) -tags client -o bin/heddle-client ./cmd/heddle
	$(BUILD) -o bin/heddle-peers ./cmd/heddle-peers

cli: need-go ## build only bin/heddle, also on macOS
	$(BUILD) -o bin/heddle ./cmd/heddle

build-demo: cli
	$(BUILD) -o bin/heddle-demo ./e2e/demo

generate: need-go ## recompile the fast path's eBPF programs (clang 14)
	$(GO) generate ./datapath/...

check: check-quick check-tools check-slow ## check formatting, vet, staticcheck, import rules, and the CLI builds for macOS and Windows

check-quick: need-go
	@bad=$$($(TOOL) gofumpt -l $$(git ls-files '*.go')); test -z "$$bad" || { echo "make fmt would change: $$bad"; exit 1; }
	$(GO) test -vet=off ./cmd

# Nothing runs these binaries. Without inlining and debug information, they compile in 60% of the time.
UNOPTIMIZED := -gcflags='all=-l -dwarf=false' -ldflags=-w -o /dev/null

check-slow: need-go
	$(GO) vet ./...
	$(GO) vet -tags client ./cmd/heddle
	$(GO) vet -C tools ./...
	$(GO) tool -C tools staticcheck ./cluster ./testreport
	$(TOOL) staticcheck ./...
	GOOS=darwin $(GO) test -c -vet=off $(UNOPTIMIZED) ./cmd/heddle # `make cluster` generates the manual with a test
	GOOS=darwin $(GO) build -C tools $(UNOPTIMIZED) ./cluster
	GOOS=windows $(GO) build $(UNOPTIMIZED) ./cmd/heddle

check-tools: need-go
	$(GO) test -C tools -vet=off -count=1 ./... # the cache knows nothing of the scripts and workflows

# These fill the build cache for later stages of .ci/run, in the CPU time that earlier ones leave.
precompile: need-go
	$(GO) list -export -tags failpoint ./cmd/heddle >/dev/null

precompile-race: need-go
	@CGO_ENABLED=1 $(GO) list -race -export -test $(RACE_PACKAGES) >/dev/null

test: reporter ## run the unit, kernel and core cluster tests, and list what was skipped
	@export TEST_RECORD=$$(mktemp); trap 'rm -f "$$TEST_RECORD"' EXIT; \
	$(MAKE) --no-print-directory unit $(if $(RACE),unit-race) core && bin/testreport -skips

test-all: need-root ## run race and test-extended; installs Docker, qemu and more (root)
	$(MAKE) race
	$(MAKE) test-extended

test-extended: lint third-party slow vm-ci robustness-ci ## run what `make test` omits: third-party software, upgrades, qemu (root)

test-release: mutants release-scenarios engines vm-release vm-kernels compat ## run what test-all omits: mutants, long scenarios, other engines and kernels, and compat (root)

compat: build setup-release reporter $(if $(AREA)$(filter-out .,$(RUN)),,compat-plans) ## run compat-plans, and the latest release's scenarios against this build; AREA=PACKAGE and RUN=REGEXP select scenarios (root)
	AREA='$(AREA)' tools/compat.sh -vet=off -count=1 -timeout 120m -parallel 3 -run '$(RUN)'

compat-plans: build setup-all reporter ## compare this build's rollout plans with the latest release's (root)
	$(TEST) -timeout 20m -run '^TestPlansMatchRelease$$' ./e2e/scenarios/containers

release-scenarios: build setup-release reporter
	$(call tier,release) -timeout=60m -parallel=3 $(SCENARIOS)

engines: build setup-release reporter ## run the main container scenarios on Docker 28, and on Docker 29 with nftables (root)
	TEST_DOCKER=28 $(call tier,engines) -timeout=30m -parallel=3 $(SCENARIOS)
	TEST_DOCKER=29-nftables $(call tier,engines) -timeout=30m -parallel=3 $(SCENARIOS)

vm-release: build setup-all reporter
	$(call tier,release) $(VMFLAGS) -timeout=60m ./e2e/vm

vm-kernels: build build-arm64 setup-release reporter
	$(call tier,kernels) -timeout=60m ./e2e/vm

build-arm64: need-go
	GOARCH=arm64 $(BUILD) -o bin/arm64/ ./cmd/heddle ./e2e/vm/vm-agent
	GOARCH=arm64 $(BUILD) -tags client -o bin/arm64/heddle-client ./cmd/heddle

race: setup-all ## run `make test` with the race detector (root)
	$(MAKE) test RACE=1

unit: build setup reporter
ifeq ($(RACE),)
	@$(call tier,core+bulk) -timeout=15m $(PACKAGES)
else
	@$(call tier,core) -timeout=15m $(filter-out $(RACE_PACKAGES),$(PACKAGES)) $(PARTLY_RACED)
	@$(call tier,bulk) -timeout=15m $(PACKAGES)
endif

# -cpu 1: with several threads, timers in a testing/synctest bubble can crash the race detector
# (https://go.dev/issue/78156). By default, each raced process sleeps for a second before it exits.
RACED = CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 $(call tier,core) -race -short -cpu=1 -parallel=3 -timeout=20m

unit-race: race-kernel race-others

race-kernel: build setup reporter
	@$(RACED) $(MODULE)/datapath/kernel

race-others: build setup reporter
	@$(RACED) $(filter-out $(MODULE)/datapath/kernel,$(RACE_PACKAGES))

# The kernel's tests mostly wait, and take as long as the other targets together, so they run beside them.
race-ci:
	$(MAKE) -j2 --output-sync unit-race third-party core

core: build setup reporter $(if $(RACE),build-race)
	@$(if $(RACE),HEDDLE=$(CURDIR)/bin/race/heddle) $(call tier,core) -timeout=20m -parallel=$(if $(RACE),2,3) $(SCENARIOS)

# The scenarios run thousands of short commands. The CLI's own tests have the race detector.
build-race: build
	CGO_ENABLED=1 $(BUILD) -race -o bin/race/heddle ./cmd/heddle
	ln -sf ../heddle-client bin/race/heddle-client

# actionlint also runs shellcheck on the workflows' commands.
lint: ## check the workflows and the shell scripts; installs actionlint and shellcheck
	@tools/setup.sh lint
	PATH="/opt/heddle-lint/bin:$$PATH"; actionlint && shellcheck -x --severity=warning .ci/run $$(git ls-files 'deploy/*.sh' deploy/hooks 'tools/*.sh')

third-party: build setup-all reporter
	@$(call tier,ci) -timeout=10m $(PACKAGES)

fuzz: need-go ## run each fuzz target for FUZZTIME; RUN=REGEXP selects targets
	GO='$(GO)' tools/fuzz.sh '$(RUN)' '$(FUZZTIME)'

e2e: build setup-release reporter ## run the cluster scenarios; RUN=REGEXP selects tests (root)
	$(TEST) -timeout 120m -parallel 3 -run '$(RUN)' $(SCENARIOS)

scenarios: build setup-all reporter ## run all of CI's cluster scenarios; AREA=NAME and RUN=REGEXP select tests (root)
	$(call tier,core+ci) -timeout=55m -parallel=3 $(SCENARIOS)

slow: build setup-all reporter ## run the cluster scenarios that `make test` omits (root)
	@$(call tier,ci) -timeout=60m -parallel=3 $(SCENARIOS)

vm: build build-arm64 setup-release reporter ## run the scenarios on Debian's kernel and systemd; RUN=REGEXP selects tests (root)
	$(TEST) $(VMFLAGS) -timeout 60m -run '$(RUN)' ./e2e/vm

# An emulated test mostly keeps one core busy, so two tiers run at once.
vm-ci:
	$(MAKE) -j2 --output-sync vm-qemu vm-systemd

vm-qemu: build vm-image reporter
	$(call tier,ci) $(VMFLAGS) -timeout=40m ./e2e/vm

vm-systemd: build vm-image reporter
	$(call tier,systemd) -timeout=40m ./e2e/vm

vm-image: setup-all
	@tools/vm-image.sh

vulncheck: need-go ## check the source and this Go toolchain against the Go vulnerability database
	$(TOOL) govulncheck $(VULNFLAGS) ./cmd/heddle

vulncheck-dist: packager ## check the binaries in dist/ against that database
	bin/packages -scan -- $(VULNFLAGS)

mutants: need-go ## check that the tests catch deliberately injected bugs; RUN=REGEXP selects mutants
	$(GO) build -C tools -o ../bin/mutants ./mutants
	bin/mutants '$(RUN)'

robustness: build setup-all ## run random events and faults against a model: a new seed, SEED=n, seeds for MINUTES=m, or PLAN=file (root)
	$(GO) test -count=1 -v -timeout 0 -run '^(TestRobustness|TestUnderlays)$$' ./e2e/robustness -shrink 10m $(ROBUSTFLAGS) \
		$(if $(PLAN),-plan '$(abspath $(PLAN))',-seed $(or $(SEED),$(shell shuf -i 1-1000000000 -n 1)) -minutes $(or $(MINUTES),0))

robustness-ci: build setup-all reporter
	$(TEST) -timeout 30m -parallel 2 ./e2e/robustness

soak: build setup-all reporter ## repeat the failure scenarios ROUNDS times (root)
	bin/testreport -count=1 -v -timeout 80m -run 'TestLinearizableUnderFaults|TestRestartsAreNotNoticed|TestTheMTUFollowsTheUnderlay|TestTapsLeaveNothing|TestRuntimes' $(SCENARIOS) -rounds $(ROUNDS)

soak-leaks: need-root build ## run MINUTES (30) of churn and fail if a daemon's use of any resource grows (root)
	$(BUILD) -o bin/heddle-scale ./e2e/scale
	bin/heddle-scale -soak $(or $(MINUTES),30)m

scale: need-root build ## test real daemons among 1,000 simulated peers, then NODES real daemons; RUN=REGEXP selects steps (root)
	$(BUILD) -o bin/heddle-scale ./e2e/scale
	bin/heddle-scale -nodes $(NODES) -run '$(RUN)' $(SCALEFLAGS)

scale-figures: override SCALEFLAGS += -write docs/dev/benchmarks.md
scale-figures: scale ## run the scale tests and update docs/dev/benchmarks.md

sim: need-go ## measure gossip with 1,000 simulated nodes, and restart RESTARTED of them at once
	$(GO) test -count=1 -v -timeout 10m -run TestFigures ./gossip -participants 1000 -endpoints 1000
	$(GO) test -count=1 -v -timeout 60m -run TestRestartOfAllNodes ./gossip -restarted $(RESTARTED)

demo: build-demo ## run a demo cluster of three hosts in namespaces
	bin/heddle-demo

demo-shell: build-demo ## run the demo, and keep its cluster with a shell, a site and the dashboard
	bin/heddle-demo -shell

bench: need-root build packager ## run the benchmarks and write bin/bench.json; RUN=REGEXP selects steps (root)
	$(BUILD) -o bin/heddle-bench ./e2e/bench
	$(BUILD) -o bin/wireguard-go golang.zx2c4.com/wireguard
	bin/heddle-bench -run '$(RUN)' -json bin/bench.json $(BENCHFLAGS)

figures: override BENCHFLAGS += -write docs/dev/benchmarks.md
figures: bench ## run the published benchmarks, and update docs/dev/benchmarks.md and docs/sizing.md

# put MODE,FILES,DIRECTORY[,NAME] installs files below DESTDIR. `make packages` also runs this on macOS, whose install has neither
# GNU's -D nor -t. Unlike install -d, mkdir leaves the mode of an existing directory alone.
put = (umask 022 && mkdir -p $(DESTDIR)$(3)) && install -m $(1) $(2) $(DESTDIR)$(3)/$(4)

# The manual keeps the layout of the source, and has every file that its pages link to, so that the links work. The patterns
# leave out what a user may have added, such as an example's .env. The shell expands them, because a name may have spaces.
MANUAL = README.md CONTRIBUTING.md SECURITY.md docs/*.md docs/*/*.md docs/*/*/*.md docs/*.json docs/images/* \
	deploy/ansible/cluster.yml deploy/ansible/cluster.toml deploy/examples/*/Caddyfile deploy/examples/*/cluster.toml deploy/examples/*/compose.yaml \
	$(addprefix deploy/hooks/,cloudflare hetzner-cloud nsupdate install.sh) \
	*/*/DESIGN.md */*/*/DESIGN.md e2e/differential/README.md overlay/local/example_test.go overlay/services/traefik/options.txt
DOCDIR = $(PREFIX)/share/doc/heddle

# macOS itself runs only the CLI, and its /usr/lib is read-only.
CLI_ONLY := $(if $(DESTDIR),,$(filter Darwin,$(shell uname -s)))
BUILT_BY := $(if $(CLI_ONLY),cli,build)

install: need-build ## build if needed, then install the binaries, systemd units, configuration and manual (PREFIX, DESTDIR)
ifneq ($(CLI_ONLY),)
	$(call put,755,$(PROGRAM),$(PREFIX)/bin,heddle)
else
	if test -e $(CLIENT); then \
		$(call put,755,$(PROGRAM),$(PREFIX)/libexec/heddle,heddle) && \
		$(call put,755,$(CLIENT),$(PREFIX)/bin,heddle); \
	else $(call put,755,$(PROGRAM),$(PREFIX)/bin,heddle); fi
	$(call put,644,deploy/systemd/heddle-backup.timer,$(PREFIX)/lib/systemd/system)
	umask 022; for unit in heddle heddle-attach@ heddle-backup; do \
		sed 's,/usr/local/bin,$(PREFIX)/bin,' deploy/systemd/$$unit.service > $(DESTDIR)$(PREFIX)/lib/systemd/system/$$unit.service || exit; done
	$(call put,644,deploy/systemd/attached.conf $(addprefix deploy/prometheus/,prometheus.yml heddle.rules.yml grafana.json),$(PREFIX)/share/heddle)
	$(call put,644,deploy/systemd/00-heddle.network deploy/systemd/00-heddle.link,$(PREFIX)/lib/systemd/network)
	$(call put,644,deploy/NetworkManager/heddle.conf,/usr/lib/NetworkManager/conf.d)
	$(call put,644,deploy/sysctl.d/00-heddle.conf,$(PREFIX)/lib/sysctl.d)
	$(call put,644,deploy/firewalld/*.xml,/usr/lib/firewalld/services)
	test -e $(DESTDIR)/etc/ufw/applications.d/heddle || { $(call put,644,deploy/ufw/heddle,/etc/ufw/applications.d); }
	$(call put,644,deploy/fail2ban/heddle.py,/etc/fail2ban/action.d)
	rm -rf $(DESTDIR)$(DOCDIR)/docs # pages may have been renamed
	@for file in $(addprefix ./,$(MANUAL)); do test ! -f "$$file" || { $(call put,644,"$$file",$(DOCDIR)/"$${file%/*}"); } || exit; done
	install -d -m 755 $(DESTDIR)/etc/heddle
	test -e $(DESTDIR)/etc/heddle/heddle.toml || install -m 644 deploy/heddle.toml $(DESTDIR)/etc/heddle/heddle.toml
	@echo "Installed $$($(PROGRAM) version 2>/dev/null || echo heddle). Start it with: systemctl daemon-reload && systemctl enable --now heddle"
	@test -n '$(DESTDIR)' || command -v heddle >/dev/null || \
		echo "warning: $(PREFIX)/bin is not in PATH, so 'sudo heddle' will fail; add it to secure_path with visudo, or run 'make uninstall' and 'make install PREFIX=/usr'" >&2
endif

uninstall: ## remove the installed files, except configuration and state
	rm -f $(DESTDIR)$(PREFIX)/bin/heddle $(addprefix $(DESTDIR)$(PREFIX)/lib/systemd/system/heddle,.service -attach@.service -backup.service -backup.timer)
	rm -rf $(DESTDIR)$(PREFIX)/share/heddle $(DESTDIR)$(PREFIX)/libexec/heddle $(DESTDIR)$(DOCDIR)
	rm -f $(DESTDIR)$(PREFIX)/lib/systemd/network/00-heddle.network $(DESTDIR)$(PREFIX)/lib/systemd/network/00-heddle.link
	rm -f $(DESTDIR)$(PREFIX)/lib/sysctl.d/00-heddle.conf
	test -e $(DESTDIR)/usr/bin/heddle || rm -f $(DESTDIR)/usr/lib/NetworkManager/conf.d/heddle.conf \
		$(patsubst deploy/firewalld/%,$(DESTDIR)/usr/lib/firewalld/services/%,$(wildcard deploy/firewalld/*.xml)) \
		$(DESTDIR)/etc/ufw/applications.d/heddle $(DESTDIR)/etc/fail2ban/action.d/heddle.py # a package owns them, too
	@echo 'Left in place: $(DESTDIR)/etc/heddle and $(DESTDIR)/var/lib/heddle'

packages: packager ## write dist/: deb, rpm, apk, archives, image, installer, sums; PLATFORMS=linux/amd64 and FORMATS=deb select some
	bin/packages $(addprefix -platforms=,$(PLATFORMS)) $(addprefix -formats=,$(FORMATS))

# The variables are read from the environment, so that the shell does not interpret their text.
cluster: need-go ## install heddle on HOSTS="n1 n2 n3" over SSH, and join them; UPGRADE=1 upgrades members, ADVERTISE=eth1 or 10.0.0.0/24 selects an interface or a subnet
	@$(GO) build -C tools -o ../bin/cluster ./cluster
	@set -f; exec bin/cluster -upgrade="$${UPGRADE:-0}" -advertise="$$ADVERTISE" -- $$HOSTS

release: releaser ## check that VERSION=v0.1.0 can be released, run .ci/run and test-release, tag it, write dist/ and run govulncheck; publishes nothing
	bin/release tag '$(VERSION)'

release-files: releaser ## write and scan dist/ for the tag VERSION, which must be checked out
	bin/release build '$(VERSION)'

publish: releaser ## create the GitHub release of the pushed tag VERSION from dist/; needs gh
	bin/release publish '$(VERSION)'

clean: ## remove bin/ and dist/
	rm -rf bin dist

fmt: ## format the Go files
	$(TOOL) gofumpt -w $$(git ls-files '*.go')

reporter: need-go
	@$(GO) build -C tools -o ../bin/testreport ./testreport

packager: need-go
	@$(GO) build -C tools -o ../bin/packages ./packages

releaser: need-go
	@$(GO) build -C tools -o ../bin/release ./release

setup:
	@tools/setup.sh core

setup-all: need-root
	@tools/setup.sh all

setup-release: setup-all
	@tools/setup.sh release

need-go:
	@command -v $(GO) >/dev/null || { echo "Go is missing; install the version that go.mod names, or later" >&2; exit 1; }

# An up-to-date binary is not rebuilt: under sudo, Go is often not in PATH, and the result would belong to root.
need-build:
	@if test -x $(PROGRAM) && test -z "$$(find . \( -name '*.go' -o -name go.mod \) -newer $(PROGRAM))"; then :; \
	elif test $(PROGRAM) = bin/heddle && command -v $(GO) >/dev/null; then $(MAKE) $(BUILT_BY); \
	elif test -x $(PROGRAM); then echo "warning: $(PROGRAM) is older than the source; run 'make $(BUILT_BY)' to update it" >&2; \
	else echo "$(PROGRAM) not found; run 'make $(BUILT_BY)' as a user who has Go, then 'make install' again" >&2; exit 1; fi

need-root:
	@test "$$(id -u)" = 0 || { echo "This target creates network namespaces; run it as root" >&2; exit 1; }
