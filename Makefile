# heddle: `make help` lists what there is. Root is needed for test, e2e, demo and bench.

PREFIX  ?= /usr/local
DESTDIR ?=
PROGRAM ?= bin/heddle
CLIENT  ?= $(PROGRAM)-client
GO      ?= go
RUN     ?= .
ROUNDS  ?= 20

# The same for all that is built, so that nothing is compiled twice.
GOFLAGS ?= -trimpath
export GOFLAGS
export CGO_ENABLED := 0

VERSION := $(shell git describe --tags --always --dirty 2>/dev/null || echo unknown)
COMMIT  := $(shell git rev-parse HEAD 2>/dev/null)
LDFLAGS := -s -w -X main.version=$(VERSION) -X main.commit=$(COMMIT)
BUILD   := $(GO) build -trimpath -ldflags '$(LDFLAGS)'
TOOL    := $(GO) tool -modfile=tools/go.mod

# Scenarios under qemu that take minutes on an emulated processor: `make vm` has them, `make test` has not.
LONG := TestDriversOfOneNode|TestContainersAfterAReboot|TestGuide|TestWhileTheManagerIsOff|TestLifeOfAPackage|TestTheDaemonInAContainer|TestFirewalldLetsPublishedPortsThrough|TestDebianGuest

# Scenarios of e2e that `make test` has no time for: `make slow` has them.
SLOW := TestEveryFailpoint|TestPrometheusReadsACluster|TestDoctorMendsFaults|TestFromSwarm|TestMixedVersions|TestDockerContainers|TestDockerRestarts|TestEnginesHaveTheirNodesNetworks|TestContainersAreOnTheHostsSegment
SLOW := $(SLOW)|TestTheFastPath|TestClientAddressOverAnUpgrade|TestServicePolicy|TestFloatingAddresses|TestWebProxiesFollowAService
SLOW := $(SLOW)|TestRuntimes|TestWaysIn|TestAStackOfSwarm|TestOneComposeFileOnTwoHosts|TestAContainerIsConnectedBothWays|TestGuests|TestTapsLeaveNothing

# What `make check` tests: packages without I/O, and the import rules.
PURE := ./cmd ./overlay ./overlay/address ./overlay/agent ./overlay/health ./overlay/ipam ./overlay/names ./overlay/plan ./overlay/services ./overlay/signatures ./overlay/traefik ./overlay/tunnel ./overlay/wire ./cluster/state ./gossip/table ./datapath ./cmd/heddle/doctor

.PHONY: help build generate test units machines check e2e slow vm mutants soak sim demo demo-shell bench figures install uninstall packages release clean fmt setup reporter need-go need-build need-root

help: ## list the targets
	@sed -n 's/^\([a-z0-9-]*\):.*## /\1|/p' $(MAKEFILE_LIST) | while IFS='|' read -r t d; do printf '%-11s %s\n' "$$t" "$$d"; done

build: need-go ## build bin/heddle (static), bin/heddle-client (the same without the daemon) and bin/heddle-demo
	$(BUILD) -o bin/heddle ./cmd/heddle
	$(BUILD) -tags client -o bin/heddle-client ./cmd/heddle
	$(BUILD) -o bin/heddle-demo ./e2e/demo

generate: need-go ## compile the fast path's eBPF programs anew (clang 14)
	$(GO) generate ./datapath/...

check: reporter ## format, vet, staticcheck, import rules, pure tests, CLI for darwin and windows
	@bad=$$($(TOOL) gofumpt -l $$(git ls-files '*.go')); test -z "$$bad" || { echo "make fmt would change: $$bad"; exit 1; }
	$(GO) vet ./...
	$(GO) vet -tags client ./cmd/heddle
	$(GO) vet -C tools ./...
	$(GO) test -C tools ./...
	$(TOOL) staticcheck ./...
	GOOS=darwin $(GO) build -o /dev/null ./cmd/heddle
	GOOS=windows $(GO) build -o /dev/null ./cmd/heddle
	bin/testreport -short $(PURE)

test: build setup reporter ## all tests: unit, kernel, e2e (root), but for the longest
	$(MAKE) -j2 units machines # neither keeps two processors busy
	bin/testreport -again -vet=off -count=1 -timeout 25m -parallel 3 -skip '^($(SLOW))$$' -- ./e2e

units: # -p 1: some have time limits, and qemu's take longer anyway
	bin/testreport -again -p 1 -vet=off -count=1 -timeout 10m -- $$($(GO) list ./... | grep -v -e '/e2e$$' -e '/e2e/vm$$')

machines:
	bin/testreport -again -vet=off -short -count=1 -timeout 20m -skip '^($(LONG))$$' -- ./e2e/vm

e2e: build setup reporter ## the scenarios alone (root); RUN=REGEXP picks some
	bin/testreport -again -count=1 -timeout 25m -parallel 3 -run '$(RUN)' -- ./e2e

slow: build setup reporter ## the longest scenarios, which `make test` leaves out (root)
	bin/testreport -again -count=1 -timeout 25m -parallel 3 -run '^($(SLOW))$$' -- ./e2e

vm: build setup reporter ## the scenarios on Debian's kernel and systemd in qemu (root); RUN=REGEXP; image in HEDDLE_VM_CACHE, else $XDG_CACHE_HOME or /var/cache
	bin/testreport -again -count=1 -timeout 20m -run '$(RUN)' -- ./e2e/vm

mutants: need-go ## break heddle on purpose in many ways, each of which the tests must notice; RUN=REGEXP picks some
	$(GO) build -C tools -o ../bin/mutants ./mutants
	bin/mutants '$(RUN)'

soak: build setup reporter ## the scenarios of faults, each repeated ROUNDS times (root)
	bin/testreport -count=1 -v -timeout 80m -run 'TestClientsAmidFaults|TestRestartsAreNotNoticed|TestTheMTUFollowsTheUnderlay|TestTapsLeaveNothing|TestRuntimes' ./e2e -rounds $(ROUNDS)

sim: need-go ## print the figures of gossip with 1,000 nodes, simulated
	$(GO) test -count=1 -v -timeout 10m -run TestFigures ./gossip -participants 1000 -endpoints 1000

demo: need-root build ## five hosts in namespaces show what heddle does (root)
	bin/heddle-demo

demo-shell: need-root build ## the demo's hosts left running, with a shell on one (root)
	bin/heddle-demo -shell

bench: need-root build ## measure the figures of docs/figures.md, also into bin/bench.json (root); RUN=REGEXP picks steps
	$(BUILD) -o bin/heddle-bench ./e2e/bench
	$(BUILD) -o bin/wireguard-go golang.zx2c4.com/wireguard
	$(BUILD) -o bin/heddle-crowd ./cmd/heddle-crowd
	$(GO) build -C tools -o ../bin/packages ./packages
	bin/heddle-bench -run '$(RUN)' -json bin/bench.json

figures: bench ## the same, and write them into docs/figures.md
	bin/heddle-bench -run '^$$' -json bin/bench.json -write docs/figures.md

install: need-build ## install what build has made, with unit, example configuration, and files that keep network managers off (PREFIX, DESTDIR)
ifeq ($(wildcard $(CLIENT)),)
	install -D -m 755 $(PROGRAM) $(DESTDIR)$(PREFIX)/bin/heddle
else
	install -D -m 755 $(PROGRAM) $(DESTDIR)$(PREFIX)/libexec/heddle/heddle
	install -D -m 755 $(CLIENT) $(DESTDIR)$(PREFIX)/bin/heddle
endif
	install -d $(DESTDIR)$(PREFIX)/lib/systemd/system
	for unit in heddle heddle-attach@ heddle-backup; do \
		sed 's,/usr/local/bin,$(PREFIX)/bin,' deploy/systemd/$$unit.service > $(DESTDIR)$(PREFIX)/lib/systemd/system/$$unit.service || exit; done
	install -m 644 deploy/systemd/heddle-backup.timer $(DESTDIR)$(PREFIX)/lib/systemd/system
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/share/heddle deploy/systemd/attached.conf \
		deploy/prometheus/prometheus.yml deploy/prometheus/heddle.rules.yml deploy/prometheus/grafana.json
	install -D -m 644 -t $(DESTDIR)$(PREFIX)/lib/systemd/network deploy/systemd/00-heddle.network deploy/systemd/00-heddle.link
	install -D -m 644 -t $(DESTDIR)/usr/lib/NetworkManager/conf.d deploy/NetworkManager/heddle.conf
	install -d -m 755 $(DESTDIR)/etc/heddle
	test -e $(DESTDIR)/etc/heddle/heddle.toml || install -m 644 deploy/heddle.toml $(DESTDIR)/etc/heddle/heddle.toml
	@echo "Installed $$($(PROGRAM) version 2>/dev/null || echo heddle). Type: systemctl daemon-reload && systemctl enable --now heddle"

uninstall: ## remove what install has put there, but not configuration and state
	rm -f $(DESTDIR)$(PREFIX)/bin/heddle $(addprefix $(DESTDIR)$(PREFIX)/lib/systemd/system/heddle,.service -attach@.service -backup.service -backup.timer)
	rm -rf $(DESTDIR)$(PREFIX)/share/heddle $(DESTDIR)$(PREFIX)/libexec/heddle
	rm -f $(DESTDIR)$(PREFIX)/lib/systemd/network/00-heddle.network $(DESTDIR)$(PREFIX)/lib/systemd/network/00-heddle.link
	test -e $(DESTDIR)/usr/bin/heddle || rm -f $(DESTDIR)/usr/lib/NetworkManager/conf.d/heddle.conf # a package has it, too
	@echo 'Left in place: $(DESTDIR)/etc/heddle and $(DESTDIR)/var/lib/heddle'

packages: need-go ## write dist/: deb, rpm, apk, archives, image, installer, sums; PLATFORMS=linux/amd64 picks some
	$(GO) build -C tools -o ../bin/packages ./packages
	bin/packages $(addprefix -platforms=,$(PLATFORMS))

release: need-go ## check that VERSION=v0.1.0 can be released, run .ci/run, tag it and write dist/; publishes nothing
	$(GO) build -C tools -o ../bin/release ./release
	bin/release '$(VERSION)'

clean: ## remove what build and packages have made
	rm -rf bin dist

fmt: ## format the Go files
	$(TOOL) gofumpt -w $$(git ls-files '*.go')

reporter:
	@$(GO) build -C tools -o ../bin/testreport ./testreport

setup:
	@tools/setup.sh

need-go:
	@command -v $(GO) >/dev/null || { echo "Go is missing; install the version that go.mod names, or later" >&2; exit 1; }

need-build:
	@test -x $(PROGRAM) || { echo "Nothing is built yet; type: make build   # as the user who has Go, then this again" >&2; exit 1; }

need-root:
	@test "$$(id -u)" = 0 || { echo "This makes namespaces and links, so it needs root; type it again as root" >&2; exit 1; }
