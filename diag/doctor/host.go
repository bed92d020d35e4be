//go:build linux

package doctor

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/datapath/kernel"
	"github.com/heddle-net/heddle/internal/shell"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/dns"
	"github.com/heddle-net/heddle/overlay/problem"
)

// Host is the data that can be collected without a daemon.
type Host struct {
	Features      []Feature // required kernel features
	NoIPv6        bool
	Limitations   []string // missing optional ones
	Encryption    string   // the WireGuard implementation: "kernel", "wireguard-go" or ""
	EncryptionErr string   // why there is none

	DataDir     string
	Free, Size  uint64            // of DataDir's file system, in bytes; Size is 0 if unknown
	NoInodes    bool              // that file system can hold no more files
	DiskErr     string            // why the daemon cannot write to it, or ""
	LargestLog  LargeFile         // on that file system, if space is low
	Quarantined []overlay.Finding // quarantined files

	InotifyErr          string // why no more directories can be watched, or ""
	NetlinkBuffer       int    // size of the buffer for notifications, in bytes
	WantedNetlinkBuffer int

	Links          []string // heddle's interfaces in the host's namespace
	Networkd       LinkManager
	NetworkManager LinkManager
	LegacyTables   []string   // loaded iptables-legacy tables
	Resolvers      []Resolver // the host's upstream resolvers
}

// Feature is a required kernel feature. Err is "" if it is available.
type Feature struct{ Name, Err string }

// readHost collects the host's data and queries its upstream resolvers. It needs no daemon.
func readHost(ctx context.Context, k *kernel.Kernel, dataDir string, servers *dns.Servers) Host {
	h := Host{DataDir: dataDir, Quarantined: QuarantinedFiles(dataDir), Limitations: hostinfo.Limitations()}

	for _, f := range hostinfo.Features() {
		feature := Feature{Name: f.Name}
		if f.Err != nil {
			feature.Err = f.Err.Error()
		}
		h.Features = append(h.Features, feature)
	}
	if h.NoIPv6 = hostinfo.LacksIPv6(); !h.NoIPv6 {
		h.Features = append(h.Features, Feature{Name: "IPv6"})
	}

	var err error
	if h.Encryption, err = k.Encryption(); err != nil {
		h.EncryptionErr = err.Error()
	}

	h.Free, h.Size, h.NoInodes = diskSpace(dataDir)
	if h.Free < diskWarning {
		h.LargestLog = largestLog(dataDir, "/var/log", "/var/crash", "/var/lib/systemd/coredump")
	}

	if listening, err := k.Listening(); err == nil {
		h.NetlinkBuffer, h.WantedNetlinkBuffer = listening.Buffer, listening.Wanted
		if listening.Inotify != nil {
			h.InotifyErr = listening.Inotify.Error()
		}
	}

	for _, s := range servers.Check(ctx) {
		h.Resolvers = append(h.Resolvers, Resolver{Addr: s.Addr, Err: causeOf(s.Err)})
	}
	h.LegacyTables, _ = k.LegacyTables() // the files are missing if there are no tables
	h.Networkd, h.NetworkManager = readLinkManagers()
	return h
}

// diskSpace returns the free and total bytes of the file system that holds dir, or its nearest
// existing ancestor.
func diskSpace(dir string) (free, size uint64, noInodes bool) {
	var st unix.Statfs_t
	for unix.Statfs(dir, &st) != nil {
		if dir == "/" {
			return 0, 0, false
		}
		dir = filepath.Dir(dir)
	}
	return st.Bavail * uint64(st.Bsize), st.Blocks * uint64(st.Bsize), st.Files > 0 && st.Ffree == 0
}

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
	if h.NoIPv6 {
		return finding(name, overlay.Warning, "",
			"encrypted networks are unavailable, because they use IPv6 inside WireGuard; boot without ipv6.disable=1")
	}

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

// The free bytes below which the disk gets each verdict.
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
	case h.NoInodes:
		return finding("disk", overlay.Problem, "df -i "+shell.Quote(h.DataDir), "no inodes are free in %s, so no file can be created", h.DataDir)
	case h.DiskErr != "":
		return finding("disk", overlay.Problem, "findmnt --target "+shell.Quote(h.DataDir), "%s", h.DiskErr).listedAs(problem.CannotSave)
	case h.Free < diskWarning:
		return finding("disk", overlay.Warning, h.freeSpaceCommand(), "%d MiB free in %s", mib, h.DataDir)
	}
	return finding("disk", overlay.Good, "", "%d MiB free in %s", mib, h.DataDir)
}

func quarantinedFiles(h Host) findings { return h.Quarantined }

func inotify(h Host) findings {
	if h.InotifyErr != "" {
		return finding("inotify", overlay.Problem, "sysctl -w fs.inotify.max_user_instances=1024",
			"cannot watch more directories (%s): a daemon that starts now cannot manage network namespaces",
			h.InotifyErr)
	}
	return finding("inotify", overlay.Good, "", "directories can be watched")
}

func netlinkBuffer(h Host) findings {
	if h.NetlinkBuffer < h.WantedNetlinkBuffer {
		return finding("netlink buffer", overlay.Warning,
			fmt.Sprintf("sysctl -w net.core.rmem_max=%d", h.WantedNetlinkBuffer),
			"the buffer for kernel notifications has %d KiB instead of %d: bursts of changes overflow it, which delays repairs by up to 30 s",
			h.NetlinkBuffer>>10, h.WantedNetlinkBuffer>>10)
	}
	return finding("netlink buffer", overlay.Good, "", "%d KiB for kernel notifications",
		h.NetlinkBuffer>>10)
}

func legacyTables(h Host) findings {
	if len(h.LegacyTables) == 0 {
		return nil
	}
	return finding("iptables-legacy", overlay.Warning,
		"iptables-legacy-save; ip6tables-legacy-save",
		"legacy iptables rules may be loaded (%s), and heddle does not check them: look there if a port is unreachable",
		strings.Join(h.LegacyTables, ", "))
}
