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
	return out.orGood("kernel", "it has %s", strings.Join(names, ", "))
}

func encryption(h Host) findings {
	const name = "encryption"
	switch h.Encryption {
	case "":
		return finding(name, overlay.Warning, "modprobe wireguard || modprobe tun",
			"no encrypted network can be had: %s", h.EncryptionErr)
	case "kernel":
		return finding(name, overlay.Good, "", "by the kernel's WireGuard")
	}
	return finding(name, overlay.Good, "", "by %s, since the kernel has no WireGuard: slower",
		h.Encryption)
}

const (
	diskProblem = 64 << 20
	diskWarning = 512 << 20
)

func room(h Host) findings {
	mib := h.Free >> 20
	switch {
	case h.Size == 0:
		return finding("disk", overlay.Warning, "", "the disk of %s can't be read", h.DataDir)
	case h.Free < diskProblem:
		return finding("disk", overlay.Problem, h.makeRoom(),
			"%d MiB are free for %s: attaches and the managers' log need it", mib, h.DataDir)
	case h.Free < diskWarning:
		return finding("disk", overlay.Warning, h.makeRoom(), "%d MiB are free for %s", mib,
			h.DataDir)
	}
	return finding("disk", overlay.Good, "", "%d MiB are free for %s", mib, h.DataDir)
}

func damages(h Host) findings { return h.Damages }

func inotify(h Host) findings {
	if h.Inotify != "" {
		return finding("inotify", overlay.Problem, "sysctl -w fs.inotify.max_user_instances=1024",
			"no more directories can be watched (%s): a daemon that starts now can't keep namespaces", h.Inotify)
	}
	return finding("inotify", overlay.Good, "", "directories can be watched")
}

func notifications(h Host) findings {
	if h.Buffer < h.BufferWant {
		return finding("netlink buffer", overlay.Warning,
			fmt.Sprintf("sysctl -w net.core.rmem_max=%d", h.BufferWant),
			"%d KiB for the kernel's notifications, of %d: some are lost when much changes, and repairs are late by up to 30 s", h.Buffer>>10, h.BufferWant>>10)
	}
	return finding("netlink buffer", overlay.Good, "", "%d KiB for the kernel's notifications",
		h.Buffer>>10)
}

func legacyTables(h Host) findings {
	if len(h.Legacy) == 0 {
		return nil
	}
	return finding("iptables-legacy", overlay.Warning,
		"iptables-legacy-save; ip6tables-legacy-save",
		"rules of before nf_tables may be loaded (%s), which heddle does not read: look there if a port does not answer", strings.Join(h.Legacy, ", "))
}

// nameServers are asked for all names that are not heddle's.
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
				"%s, which /etc/resolv.conf names, is of no use (%s): workloads wait for it before they hear of others' names", s.At, s.Err)
		case s.At == resolved:
			out.add(name, overlay.Warning, "systemctl restart systemd-resolved",
				"systemd-resolved does not answer (%s): workloads find no names but heddle's",
				s.Err)
		default:
			out.add(name, overlay.Warning,
				"echo nameserver ADDRESS > /etc/resolv.conf   # of one that answers",
				"%s, which /etc/resolv.conf names, is of no use (%s): workloads find no names but heddle's", s.At, s.Err)
		}
	}
	if len(good) == 0 {
		return out.orGood(name, "the host has none, so that workloads find heddle's names alone")
	}
	return out.orGood(name, "%s answer", overlay.Several(good))
}

// resolved is where systemd-resolved listens (systemd-resolved.service(8)).
var resolved = netip.AddrFrom4([4]byte{127, 0, 0, 53})

// Host is what is read of any host.
type Host struct {
	Features      []Feature // that heddle can't do without
	Encryption    string    // what this host encrypts by, "kernel" or "wireguard-go", or ""
	EncryptionErr string    // why it can't
	DataDir       string
	Free, Size    uint64  // bytes of the disk that has DataDir; Size 0 where it can't be read
	Log           BigFile // on that disk, where little is free
	Inotify       string  // why no more directories can be watched
	Buffer        int     // bytes for the kernel's notifications
	BufferWant    int
	Links         []string // heddle's links among the host's own
	Networkd      Manager
	NetMan        Manager  // NetworkManager
	Legacy        []string // tables of iptables before nf_tables
	Servers       []Server // the host's name servers

	Damages []overlay.Finding // files that were put aside
}

// Server is a name server that the host names, and why it is of no use; "" where it is.
type Server struct {
	At  netip.Addr
	Err string
}

// Feature is something that heddle needs of a kernel, and why it is not there.
type Feature struct{ Name, Err string }

// readHost reads what any host has, whether or not heddle runs on it, and tries its name servers.
func readHost(ctx context.Context, k *kernel.Kernel, dataDir string, servers *dns.Servers) Host {
	h := Host{DataDir: dataDir, Damages: Damages(dataDir)}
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
	if h.Free, h.Size = diskRoom(dataDir); h.Free < diskWarning {
		h.Log = biggestLog(dataDir, "/var/log", "/var/crash", "/var/lib/systemd/coredump")
	}
	if l, err := k.Listening(); err == nil {
		h.Buffer, h.BufferWant = l.Buffer, l.Wanted
		if l.Inotify != nil {
			h.Inotify = l.Inotify.Error()
		}
	}
	for _, s := range servers.Try(ctx) {
		h.Servers = append(h.Servers, Server{At: s.At, Err: reason(s.Err)})
	}
	h.Legacy, _ = k.LegacyTables() // where there are none, the files are missing
	running := programs()
	// a command's name has 15 bytes
	h.Networkd = Manager{Running: running["systemd-network"], Files: readFiles(".network",
		"/lib/systemd/network", "/usr/lib/systemd/network", "/usr/local/lib/systemd/network",
		"/run/systemd/network", "/etc/systemd/network")}
	slices.SortFunc(h.Networkd.Files, func(a, b File) int {
		return strings.Compare(filepath.Base(a.Path), filepath.Base(b.Path))
	})
	h.NetMan = Manager{Running: running["NetworkManager"], Files: readFiles(".conf",
		"/usr/lib/NetworkManager/conf.d", "/run/NetworkManager/conf.d", "/etc/NetworkManager",
		"/etc/NetworkManager/conf.d")}
	return h
}

// diskRoom is the room on the disk of a directory, or of the nearest one above it that is there.
func diskRoom(dir string) (free, size uint64) {
	var st unix.Statfs_t
	for err := unix.Statfs(dir, &st); err != nil; err = unix.Statfs(dir, &st) {
		if dir == "/" {
			return 0, 0
		}
		dir = filepath.Dir(dir)
	}
	return st.Bavail * uint64(st.Bsize), st.Blocks * uint64(st.Bsize)
}
