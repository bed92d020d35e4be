// Package cmd_test checks the module's import rules: the order of the layers, where the large
// libraries may be used, and that the pure packages have no side effects.
package cmd_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
)

const module = "github.com/heddle-net/heddle/"

// layers lists the top-level directories. Each may import only those in later rows.
var layers = [][]string{
	{"e2e"},
	{"cmd"},
	{"daemon"},
	{"diag"},
	{"cluster", "gossip", "rollout"},
	{"overlay"},
	{"datapath"},
	{"internal"},
}

// barrier is a rule that the order of the layers cannot express. It also applies to indirect imports.
type barrier struct {
	from    string
	to      []string
	through string // the only directory through which from may reach to, if there is one
}

var barriers = []barrier{
	{from: "cluster", to: []string{"datapath"}},
	{from: "gossip", to: []string{"datapath"}, through: "overlay/paths"},
	// The test hosts observe heddle from the outside.
	{from: "e2e", to: []string{"cmd", "daemon", "diag", "cluster", "gossip", "rollout", "overlay", "datapath"}},
}

// allowedImporters lists the packages that may import each library. An entry also covers the
// packages below it.
var allowedImporters = map[string][]string{
	"github.com/hashicorp/raft":         {"cluster/raftnode"},
	"github.com/hashicorp/raft-boltdb":  {"cluster/raftnode"},
	"github.com/hashicorp/memberlist":   {"gossip"},
	"github.com/hashicorp/yamux":        {"overlay/local/sshdial", "overlay/paths/relay", "rollout/hostconn"},
	"github.com/vishvananda/netlink":    {"datapath/linux", "datapath/hostinfo", "e2e/lab"},
	"github.com/vishvananda/netns":      {"datapath/linux/netns"},
	"github.com/mdlayher/netlink":       {"datapath/linux/nft"},
	"github.com/google/nftables":        {"datapath/linux/nft"},
	"golang.org/x/net/bpf":              {"datapath/linux/sockfilter"},
	"github.com/cilium/ebpf":            {"datapath/lb/socketlb", "datapath/fastpath"},
	"golang.zx2c4.com/wireguard/wgctrl": {"datapath/wireguard", "datapath/linux/rtnl"},
	"golang.zx2c4.com/wireguard/device": {"datapath/wireguard"},
	"golang.zx2c4.com/wireguard/conn":   {"datapath/wireguard"},
	"golang.zx2c4.com/wireguard/ipc":    {"datapath/wireguard"},
	"golang.zx2c4.com/wireguard/tun":    {"datapath/wireguard"},
	"github.com/insomniacslk/dhcp":      {"overlay/dhcp"},
	"github.com/godbus/dbus":            {"overlay/dns/hostdns"},
	"go.yaml.in/yaml":                   {"rollout/compose"},
	"github.com/spf13/cobra":            {"cmd"},
	"github.com/prometheus":             {"diag/metrics"},

	module + "datapath/linux/netlink": {"datapath"},
	module + "datapath/linux/rtnl":    {"datapath"},
	module + "datapath/linux/sysctl":  {"datapath"},
}

// purePackages must not use goroutines, the clock, randomness or I/O.
var purePackages = []string{"overlay", "overlay/agent/admission", "overlay/agent/conflicts", "overlay/agent/leases", "overlay/agent/ports", "overlay/agent/records", "overlay/services/health", "overlay/services/outage", "overlay/ipam", "overlay/maintenance", "overlay/hook", "overlay/manifest", "internal/duration", "overlay/portspec", "rollout/plan", "rollout/stack", "overlay/dns/zone", "overlay/plan", "overlay/naming", "overlay/observed", "overlay/mismatch", "overlay/policy", "overlay/problem", "diag/problems", "diag/failing", "diag/judge", "overlay/flows", "overlay/services", "overlay/services/prometheus", "overlay/services/traefik", "overlay/plan/tunnel", "overlay/paths/punch", "overlay/paths/pair", "cluster/expiry", "cluster/state", "gossip/table", "datapath"}

var impureImports = []string{
	"os", "io/fs", "io/ioutil", "syscall", "log", "log/slog", "math/rand", "math/rand/v2", "crypto/rand",
	"net/http", "net/rpc", "golang.org/x/sys", "go.etcd.io/bbolt", "unsafe", "plugin",
	module + "internal/failpoint",
}

// pureIdentifiers lists the identifiers that a pure package may use from packages that also have
// side effects.
var pureIdentifiers = map[string][]string{
	"net": {"HardwareAddr", "ParseMAC"},
	"time": {
		"Time", "Duration", "Month", "Weekday", "Location", "UTC", "Date", "Unix", "UnixMilli", "UnixMicro", "Parse", "ParseDuration",
		"Nanosecond", "Microsecond", "Millisecond", "Second", "Minute", "Hour", "RFC3339", "RFC3339Nano",
	},
}

func TestImportRules(t *testing.T) {
	violations, files, err := check(os.DirFS(".."))
	if err != nil {
		t.Fatal(err)
	}
	if files < 20 {
		t.Fatalf("checked only %d files, want at least 20", files)
	}
	for _, b := range violations {
		t.Error(b)
	}
}

// check returns the violations in all non-test Go files below root.
func check(root fs.FS) (violations []string, files int, err error) {
	graph := importGraph{}
	err = fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		switch base := path.Base(name); {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (strings.HasPrefix(base, ".") || base == "testdata" || name == "tools" || name == "bin"):
			return fs.SkipDir
		case d.IsDir() || !strings.HasSuffix(base, ".go") || strings.HasSuffix(base, "_test.go"):
			return nil
		}
		text, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		fset := token.NewFileSet()
		f, err := parser.ParseFile(fset, name, text, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		files++
		graph.add(path.Dir(name), f)
		violations = append(violations, checkFile(fset, path.Dir(name), f)...)
		return nil
	})
	return slices.Concat(violations, graph.checkLayers(), graph.checkBarriers()), files, err
}

// importGraph has the packages of this module that each of its packages imports.
type importGraph map[string][]string

func (g importGraph) add(pkg string, f *ast.File) {
	imports := g[pkg]
	for _, i := range f.Imports {
		if imported, ok := strings.CutPrefix(strings.Trim(i.Path.Value, "\"`"), module); ok {
			imports = append(imports, imported)
		}
	}
	slices.Sort(imports)
	g[pkg] = slices.Compact(imports)
}

// layerOf returns a package's top-level directory and its row in layers, or -1 if it has none.
func layerOf(pkg string) (dir string, row int) {
	dir, _, _ = strings.Cut(pkg, "/")
	return dir, slices.IndexFunc(layers, func(dirs []string) bool { return slices.Contains(dirs, dir) })
}

func (g importGraph) checkLayers() (violations []string) {
	for _, pkg := range slices.Sorted(maps.Keys(g)) {
		dir, row := layerOf(pkg)
		if row < 0 {
			violations = append(violations, fmt.Sprintf("%s is in no layer; move it, or add %s to the layers", pkg, dir))
			continue
		}

		for _, imported := range g[pkg] {
			if importedDir, importedRow := layerOf(imported); importedDir != dir && importedRow <= row {
				violations = append(violations, fmt.Sprintf("%s must not import %s, which is not in a lower layer", pkg, imported))
			}
		}
	}
	return violations
}

func (g importGraph) checkBarriers() (violations []string) {
	for _, b := range barriers {
		visited := map[string]bool{}
		for _, pkg := range slices.Sorted(maps.Keys(g)) {
			if !within(pkg, b.from) {
				continue
			}
			if chain := g.crossing(b, pkg, visited); chain != nil {
				violations = append(violations, fmt.Sprintf("%s must not reach %s: %s", pkg, chain[len(chain)-1], strings.Join(chain, " imports ")))
			}
		}
	}
	return violations
}

// crossing returns a chain of imports from pkg across a barrier, or nil if there is none that avoids
// the visited packages.
func (g importGraph) crossing(b barrier, pkg string, visited map[string]bool) []string {
	if slices.ContainsFunc(b.to, func(dir string) bool { return within(pkg, dir) }) {
		return []string{pkg}
	}
	if visited[pkg] || within(pkg, b.through) {
		return nil
	}

	visited[pkg] = true
	for _, imported := range g[pkg] {
		if chain := g.crossing(b, imported, visited); chain != nil {
			return append([]string{pkg}, chain...)
		}
	}
	return nil
}

func checkFile(fset *token.FileSet, pkg string, f *ast.File) (violations []string) {
	report := func(n ast.Node, format string, args ...any) {
		violations = append(violations, fmt.Sprintf("%s: %s", fset.Position(n.Pos()), fmt.Sprintf(format, args...)))
	}
	isPure := slices.Contains(purePackages, pkg)
	restricted := map[string]string{} // local name to import path, for packages in pureIdentifiers
	for _, i := range f.Imports {
		p, err := strconv.Unquote(i.Path.Value)
		if err != nil {
			report(i, "%v", err)
			continue
		}
		for lib, importers := range allowedImporters {
			if within(p, lib) && !slices.ContainsFunc(importers, func(h string) bool { return within(pkg, h) }) {
				report(i, "%s belongs in %s, not in %s", p, strings.Join(importers, " and "), pkg)
			}
		}
		if !isPure {
			continue
		}
		if slices.ContainsFunc(impureImports, func(x string) bool { return within(p, x) }) {
			report(i, "%s is pure and must not import %s", pkg, p)
		}
		if pureIdentifiers[p] != nil {
			name := path.Base(p)
			if i.Name != nil {
				name = i.Name.Name
			}
			if name == "." {
				report(i, "%s is pure and must not import all of %s", pkg, p)
			}
			restricted[name] = p
		}
	}
	if !isPure {
		return violations
	}
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			report(n, "%s is pure and must not start a goroutine", pkg)
		case *ast.SelectorExpr:
			if x, ok := n.X.(*ast.Ident); ok {
				if p := restricted[x.Name]; p != "" && !slices.Contains(pureIdentifiers[p], n.Sel.Name) {
					report(n, "%s is pure and must not use %s.%s", pkg, p, n.Sel.Name)
				}
			}
		}
		return true
	})
	return violations
}

// within reports whether p is parent or a package below it, which includes later major versions.
func within(p, parent string) bool { return p == parent || strings.HasPrefix(p, parent+"/") }

func TestImportRulesDetectViolations(t *testing.T) {
	src := func(imports, body string) string { return "package p\nimport (\n" + imports + "\n)\n" + body + "\n" }
	for _, c := range []struct{ name, file, text, want string }{
		{"overlay imports cluster", "overlay/agent/a.go", src(`"`+module+`cluster/rpc"`, ""), "overlay/agent must not import cluster/rpc"},
		{"overlay imports gossip", "overlay/a.go", src(`"`+module+`gossip"`, ""), "overlay must not import gossip"},
		{"cluster imports gossip", "cluster/a.go", src(`"`+module+`gossip/table"`, ""), "cluster must not import gossip/table"},
		{"gossip imports cluster", "gossip/a.go", src(`"`+module+`cluster"`, ""), "gossip must not import cluster"},
		{"cluster imports datapath", "cluster/a.go", src(`"`+module+`datapath"`, ""), "cluster must not reach datapath"},
		{"datapath imports overlay", "datapath/kernel/a.go", src(`"`+module+`overlay"`, ""), "datapath/kernel must not import overlay"},
		{"overlay imports the daemon", "overlay/local/a.go", src(`"`+module+`daemon"`, ""), "overlay/local must not import daemon"},
		{"diag imports the daemon", "diag/doctor/a.go", src(`"`+module+`daemon/config"`, ""), "diag/doctor must not import daemon/config"},
		{"rollout imports cluster", "rollout/a.go", src(`"`+module+`cluster/rpc"`, ""), "rollout must not import cluster/rpc"},
		{"the CLI imports a test host", "cmd/heddle/a.go", src(`"`+module+`e2e/lab"`, ""), "cmd/heddle must not import e2e/lab"},
		{"a directory without a layer", "util/a.go", src("", ""), "util is in no layer"},
		{"e2e imports overlay", "e2e/lab/a.go", src(`"`+module+`overlay"`, ""), "e2e/lab must not reach overlay"},
		{"wake imports overlay", "internal/wake/a.go", src(`"`+module+`overlay"`, ""), "wake must not import overlay"},
		{"raft in the wrong package", "cluster/a.go", src(`"github.com/hashicorp/raft"`, ""), "belongs in cluster/raftnode"},
		{"raft-boltdb in the wrong package", "cluster/state/a.go", src(`"github.com/hashicorp/raft-boltdb/v2"`, ""), "belongs in cluster/raftnode"},
		{"memberlist in the wrong package", "overlay/agent/a.go", src(`"github.com/hashicorp/memberlist"`, ""), "belongs in gossip"},
		{"netlink in the wrong package", "daemon/a.go", src(`n "github.com/vishvananda/netlink"`, ""), "belongs in datapath/linux"},
		{"nftables in the wrong package", "datapath/a.go", src(`"github.com/google/nftables/expr"`, ""), "belongs in datapath/linux/nft"},
		{"wgctrl in the wrong package", "datapath/kernel/a.go", src(`"golang.zx2c4.com/wireguard/wgctrl/wgtypes"`, ""), "belongs in datapath/wireguard"},
		{"rtnetlink in the wrong package", "overlay/agent/host/a.go", src(`"`+module+`datapath/linux/rtnl"`, ""), "belongs in datapath"},
		{"wireguard-go in the wrong package", "datapath/kernel/a.go", src(`"golang.zx2c4.com/wireguard/device"`, ""), "belongs in datapath/wireguard"},
		{"client_golang in the wrong package", "overlay/dns/a.go", src(`"github.com/prometheus/client_golang/prometheus"`, ""), "belongs in diag/metrics"},
		{"goroutine", "overlay/plan/a.go", src("", "func f() { go f() }"), "must not start a goroutine"},
		{"clock", "gossip/table/a.go", src(`"time"`, "var f = time.Now"), "must not use time.Now"},
		{"renamed clock", "gossip/table/a.go", src(`clock "time"`, "func f() { clock.Sleep(1) }"), "must not use time.Sleep"},
		{"dot-imported clock", "gossip/table/a.go", src(`. "time"`, ""), "must not import all of time"},
		{"randomness", "overlay/ipam/a.go", src(`"math/rand/v2"`, ""), "must not import math/rand/v2"},
		{"crypto/rand", "cluster/state/a.go", src(`"crypto/rand"`, ""), "must not import crypto/rand"},
		{"files", "datapath/a.go", src(`"os"`, ""), "must not import os"},
		{"sockets", "overlay/a.go", src(`"net"`, "var f = net.Dial"), "must not use net.Dial"},
	} {
		t.Run(c.name, func(t *testing.T) {
			violations, _, err := check(fstest.MapFS{c.file: {Data: []byte(c.text)}})
			if err != nil {
				t.Fatal(err)
			}
			if len(violations) == 0 || !strings.Contains(violations[0], c.want) {
				t.Errorf("got %q, want %q", violations, c.want)
			}
		})
	}
	good := fstest.MapFS{
		"overlay/a.go":                {Data: []byte(src(`"net"; "net/netip"; "time"`, "var _ net.HardwareAddr; var _ netip.Addr; const x = time.Second"))},
		"overlay/plan/a.go":           {Data: []byte(src(`"`+module+`overlay"; "`+module+`datapath"`, ""))},
		"cluster/raftnode/a.go":       {Data: []byte(src(`"github.com/hashicorp/raft"; "time"`, "var f = time.Now"))},
		"cmd/heddle/a.go":             {Data: []byte(src(`"`+module+`overlay"; "`+module+`cluster"; "`+module+`gossip"`, ""))},
		"overlay/a_test.go":           {Data: []byte("not even Go")},
		"overlay/testdata/x.go":       {Data: []byte("nor this")},
		"datapath/linux/netlink/a.go": {Data: []byte(src(`"github.com/vishvananda/netlink"`, ""))},
	}
	if violations, files, err := check(good); err != nil || len(violations) > 0 || files != 5 {
		t.Errorf("valid tree: got violations %q, %d files, %v; want none and 5 files", violations, files, err)
	}
}

func TestBarriersFollowIndirectImports(t *testing.T) {
	for name, c := range map[string]struct {
		graph importGraph
		want  []string
	}{
		"cluster through overlay": {
			importGraph{"cluster": {"overlay/calls"}, "overlay/calls": {"overlay/plan"}, "overlay/plan": {"datapath"}},
			[]string{"cluster must not reach datapath: cluster imports overlay/calls imports overlay/plan imports datapath"},
		},
		"cluster through the paths": {
			importGraph{"cluster/rpc": {"overlay/paths"}, "overlay/paths": {"datapath"}},
			[]string{"cluster/rpc must not reach datapath: cluster/rpc imports overlay/paths imports datapath"},
		},
		"gossip beside the paths": {
			importGraph{"gossip": {"overlay/paths", "overlay/plan"}, "overlay/paths": {"overlay/plan"}, "overlay/plan": {"datapath/lb"}},
			[]string{"gossip must not reach datapath/lb: gossip imports overlay/plan imports datapath/lb"},
		},
		"gossip through the paths": {
			importGraph{"gossip": {"overlay/paths/pair"}, "overlay/paths/pair": {"overlay/plan"}, "overlay/plan": {"datapath"}},
			nil,
		},
		"another package of overlay": {importGraph{"cluster": {"overlay"}, "overlay/plan": {"datapath", "overlay"}}, nil},
	} {
		if got := c.graph.checkBarriers(); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// `go install` refuses a module that replaces or excludes others.
func TestModuleSupportsGoInstall(t *testing.T) {
	b, err := os.ReadFile("../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if strings.HasPrefix(line, "replace") || strings.HasPrefix(line, "exclude") {
			t.Errorf("go.mod has a directive that breaks go install: %s", line)
		}
	}
}
