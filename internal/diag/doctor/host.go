//go:build linux

package doctor

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
)

func features(h Host) (out findings) {
	var names []string
	for _, f := range h.Features {
		names = append(names, f.Name)
		if f.Err != "" {
			out.add("kernel", overlay.Problem, "", "%s: %s", f.Name, f.Err)
		}
	}
	out = out.orGood("kernel", "supports %s", strings.Join(names, ", "))

	for _, limitation := range h.Limitations {
		out.add("kernel", overlay.Warning, "", "%s", limitation)
	}
	return out
}

func encryption(h Host) findings {
	const name = "encryption"
	switch h.Encryption {
	case "":
		return finding(name, overlay.Warning, "modprobe wireguard || modprobe tun",
			"encrypted networks are unavailable: %s", h.EncryptionErr)
	case "kernel":
		return finding(name, overlay.Good, "", "kernel WireGuard")
	}
	return finding(name, overlay.Good, "", "%s, which is slower; the kernel has no WireGuard",
		h.Encryption)
}

const (
	diskProblem = 64 << 20
	diskWarning = 512 << 20
)

func freeSpace(h Host) findings {
	mib := h.Free >> 20
	switch {
	case h.Size == 0:
		return finding("disk", overlay.Warning, "", "cannot read the free space of %s", h.DataDir)
	case h.Free < diskProblem:
		return finding("disk", overlay.Problem, h.freeSpaceCommand(),
			"%d MiB free in %s: attaching workloads and writing the Raft log need disk space", mib, h.DataDir)
	case h.Free < diskWarning:
		return finding("disk", overlay.Warning, h.freeSpaceCommand(), "%d MiB free in %s", mib,
			h.DataDir)
	}
	return finding("disk", overlay.Good, "", "%d MiB free in %s", mib, h.DataDir)
}

func quarantinedFiles(h Host) findings { return h.Quarantined }

func inotify(h Host) findings {
	if h.Inotify != "" {
		return finding("inotify", overlay.Problem, "sysctl -w fs.inotify.max_user_instances=1024",
			"cannot watch more directories (%s): a daemon that starts now cannot manage network namespaces", h.Inotify)
	}
	return finding("inotify", overlay.Good, "", "directories can be watched")
}

func notifications(h Host) findings {
	if h.Buffer < h.BufferWant {
		return finding("netlink buffer", overlay.Warning,
			fmt.Sprintf("sysctl -w net.core.rmem_max=%d", h.BufferWant),
			"the buffer for kernel notifications has %d KiB instead of %d: bursts of changes overflow it, which delays repairs by up to 30 s", h.Buffer>>10, h.BufferWant>>10)
	}
	return finding("netlink buffer", overlay.Good, "", "%d KiB for kernel notifications",
		h.Buffer>>10)
}

func legacyTables(h Host) findings {
	if len(h.Legacy) == 0 {
		return nil
	}
	return finding("iptables-legacy", overlay.Warning,
		"iptables-legacy-save; ip6tables-legacy-save",
		"legacy iptables rules may be loaded (%s), and heddle does not check them: look there if a port is unreachable", strings.Join(h.Legacy, ", "))
}

// nameServers checks the upstream resolvers, to which heddle forwards queries for external names.
func nameServers(h Host) (out findings) {
	const name = "name servers"
	var good []string
	for _, s := range h.Servers {
		if s.Err == "" {
			good = append(good, s.At.String())
		}
	}
	for _, s := range h.Servers {
		switch {
		case s.Err == "":
		case len(good) > 0:
			out.add(name, overlay.Warning,
				fmt.Sprintf(`sed -i '/nameserver.*%s\b/d' /etc/resolv.conf`,
					strings.ReplaceAll(s.At.String(), ".", `\.`)),
				"DNS server %s in /etc/resolv.conf is not working (%s): workloads resolve external names slowly", s.At, s.Err)
		case s.At == resolved:
			out.add(name, overlay.Warning, "systemctl restart systemd-resolved",
				"systemd-resolved is not responding (%s): workloads cannot resolve external names",
				s.Err)
		default:
			out.add(name, overlay.Warning,
				"echo nameserver ADDRESS > /etc/resolv.conf   # with a working DNS server",
				"DNS server %s in /etc/resolv.conf is not working (%s): workloads cannot resolve external names", s.At, s.Err)
		}
	}
	if len(good) == 0 {
		return out.orGood(name, "the host has no DNS servers, so workloads can resolve only heddle's names")
	}
	return out.orGood(name, "responding: %s", overlay.Several(good))
}

// resolved is where systemd-resolved listens (systemd-resolved.service(8)).
var resolved = netip.AddrFrom4([4]byte{127, 0, 0, 53})

// Host is the data that can be collected without a daemon.
type Host struct {
	Features       []Feature // required kernel features
	Limitations    []string  // missing optional ones
	Encryption     string    // the WireGuard implementation: "kernel", "wireguard-go" or ""
	EncryptionErr  string    // why there is none
	DataDir        string
	Free, Size     uint64    // of DataDir's file system, in bytes; Size is 0 if unknown
	Log            LargeFile // the largest log there, if space is low
	Inotify        string    // why no more directories can be watched, or ""
	Buffer         int       // size of the netlink notification buffer, in bytes
	BufferWant     int
	Links          []string // heddle's interfaces in the host's namespace
	Networkd       Manager
	NetworkManager Manager
	Legacy         []string // loaded iptables-legacy tables
	Servers        []Server // the host's upstream resolvers

	Quarantined []overlay.Finding // quarantined files
}

// Server is one of the host's upstream resolvers. Err is "" if it works.
type Server struct {
	At  netip.Addr
	Err string
}

// Feature is a required kernel feature. Err is "" if it is available.
type Feature struct{ Name, Err string }

// readHost collects the host's data and queries its upstream resolvers. It needs no daemon.
func readHost(ctx context.Context, k *kernel.Kernel, dataDir string, servers *dns.Servers) Host {
	h := Host{DataDir: dataDir, Quarantined: QuarantinedFiles(dataDir), Limitations: hostinfo.Limitations()}
	for _, f := range hostinfo.Features() {
		row := Feature{Name: f.Name}
		if f.Err != nil {
			row.Err = f.Err.Error()
		}
		h.Features = append(h.Features, row)
	}
	var err error
	if h.Encryption, err = k.Encryption(); err != nil {
		h.EncryptionErr = err.Error()
	}
	if h.Free, h.Size = diskSpace(dataDir); h.Free < diskWarning {
		h.Log = largestLog(dataDir, "/var/log", "/var/crash", "/var/lib/systemd/coredump")
	}
	if l, err := k.Listening(); err == nil {
		h.Buffer, h.BufferWant = l.Buffer, l.Wanted
		if l.Inotify != nil {
			h.Inotify = l.Inotify.Error()
		}
	}
	for _, s := range servers.Check(ctx) {
		h.Servers = append(h.Servers, Server{At: s.Addr, Err: reason(s.Err)})
	}
	h.Legacy, _ = k.LegacyTables() // the files are missing if there are no tables
	running := processNames()
	// The kernel truncates process names to 15 bytes.
	h.Networkd = Manager{Running: running["systemd-network"], Files: readFiles(".network",
		"/lib/systemd/network", "/usr/lib/systemd/network", "/usr/local/lib/systemd/network",
		"/run/systemd/network", "/etc/systemd/network")}
	slices.SortFunc(h.Networkd.Files, func(a, b File) int {
		return strings.Compare(filepath.Base(a.Path), filepath.Base(b.Path))
	})
	h.NetworkManager = Manager{Running: running["NetworkManager"], Files: readFiles(".conf",
		"/usr/lib/NetworkManager/conf.d", "/run/NetworkManager/conf.d", "/etc/NetworkManager",
		"/etc/NetworkManager/conf.d")}
	return h
}

// diskSpace returns the free and total bytes of the file system that holds dir, or its nearest
// existing ancestor.
func diskSpace(dir string) (free, size uint64) {
	var st unix.Statfs_t
	for err := unix.Statfs(dir, &st); err != nil; err = unix.Statfs(dir, &st) {
		if dir == "/" {
			return 0, 0
		}
		dir = filepath.Dir(dir)
	}
	return st.Bavail * uint64(st.Bsize), st.Blocks * uint64(st.Bsize)
}
