package kernel

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/datapathtest"
	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/wireguard"
	"github.com/heddle-net/heddle/internal/testenv"
)

// host is one node: a namespace for its underlay and a directory for named ones.
type host struct {
	*Kernel
	dir netns.Dir // holds heddle's namespaces
	lab netns.Dir // holds the host's namespace and those of workloads
}

// TestMain also lets the test binary run as a userspace WireGuard device, or print the host's
// WireGuard implementation.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "wireguard" {
		if err := wireguard.Run(context.Background(), slog.Default()); err != nil {
			slog.Error("wireguard", "err", err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) == 2 && os.Args[1] == "encryption" {
		fmt.Println(encryption())
		return
	}

	// Package net tests for IPv6 once, which must not happen in a namespace whose loopback is down.
	if l, err := net.Listen("tcp", ":0"); err == nil {
		l.Close()
	}
	goleak.VerifyTestMain(m)
}

// encryption returns the result of Host.Encryption as one line.
func encryption() string {
	kind, err := (*hostinfo.Host)(nil).Encryption()
	return fmt.Sprintf("%s, %v", kind, err)
}

func needRoot(t testing.TB) {
	t.Helper()
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft")
}

// namedDir returns a directory for named namespaces that is removed after the test.
func namedDir(t testing.TB) netns.Dir {
	d := netns.Dir(t.TempDir())
	t.Cleanup(func() {
		names, _ := d.List()
		for _, n := range names {
			d.Remove(n)
		}
		unix.Unmount(string(d), unix.MNT_DETACH)
	})
	return d
}

func newHost(t testing.TB) *host {
	t.Helper()
	needRoot(t)
	h := &host{dir: namedDir(t), lab: namedDir(t)}
	must(t, h.lab.Make("host", func() error { return nil }))
	h.Kernel = New(Config{Host: h.lab.Path("host"), Netns: h.dir})
	h.wireGuardPoll = 500 * time.Millisecond
	t.Cleanup(func() { // userspace WireGuard processes outlive their parent
		if err := h.findNamespaces(); err != nil {
			t.Error(err)
		}
		if err := h.delNamespace(datapathtest.Tunnels.Name); err != nil {
			t.Error(err)
		}
		h.Close()
	})
	ip(t, h.lab.Path("host"), "link", "set", "lo", "up")
	return h
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run runs a command inside a namespace.
func run(t testing.TB, path string, args ...string) string {
	t.Helper()
	testenv.NeedTools(t, args[0])
	out, err := exec.Command("nsenter", append([]string{"--net=" + path}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v: %s", args, err, out)
	}
	return string(out)
}

func ip(t testing.TB, path string, args ...string) string {
	t.Helper()
	return run(t, path, append([]string{"ip"}, args...)...)
}

func (h *host) Workload(t *testing.T, name string) datapath.NS {
	t.Helper()
	must(t, h.lab.Make(name, func() error { return nil }))
	inode, err := netns.Inode(h.lab.Path(name))
	must(t, err)
	return datapath.NS{Path: h.lab.Path(name), Inode: inode}
}

func (h *host) EndWorkload(t *testing.T, ns datapath.NS) {
	must(t, h.lab.Remove(filepath.Base(ns.Path)))
}

func (h *host) Foreign(t *testing.T, l datapath.LinkKey) {
	ip(t, l.NS.Path, "link", "add", l.Name, "type", "bridge")
}

func (h *host) Wire(t *testing.T, name string) {
	path := h.lab.Path("host")
	ip(t, path, "link", "add", name, "type", "veth", "peer", "name", name+"-end")
	ip(t, path, "link", "set", name, "up")
	ip(t, path, "link", "set", name+"-end", "up")
}

// supports reports whether a link kind can be tested here. Only ipvlan can, on kernels that have
// it, such as Debian's in e2e/vm. VLANs are tested there with a whole host.
func (h *host) supports(kind datapath.Kind) bool {
	out, _ := exec.Command("nsenter", "--net="+h.lab.Path("host"), "ip", "link", "add", "link", "lo", "name", "try", "type", "ipvlan").CombinedOutput()
	return kind == datapath.IPvlan && !strings.Contains(string(out), "Unknown device type") && !strings.Contains(string(out), "not supported")
}

func TestCases(t *testing.T) {
	datapathtest.Run(t, func(t *testing.T) datapathtest.Env { return newHost(t) }, newHost(t).supports)
}
