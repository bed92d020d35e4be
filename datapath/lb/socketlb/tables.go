package socketlb

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/hostinfo"
)

const (
	maxNetworks   = datapath.MaxSocketNetworks
	maxNamespaces = 1 << 14 // workload namespaces
	maxSlots      = 1 << 17 // enough for 6,000 services with 10 dual-stack backends
	maxMarks      = 1 << 14 // between two removals of backends; with more, all namespaces are listed
)

// space lists the keys of a namespace's networks, in order of precedence.
type space [maxNetworks][8]byte

// cookie is a network namespace cookie, as a trie key.
type cookie struct {
	Bits uint32 // prefix length, always 64
	ID   [8]byte
}

func cookieOf(id uint64) cookie {
	return cookie{Bits: 64, ID: [8]byte(binary.NativeEndian.AppendUint64(nil, id))}
}

// tables holds the maps that the programs share. Those that the daemon updates are LPM tries with
// full-length keys, because a trie element stays valid while a program reads it. A hash map could
// reuse the element for another key.
type tables struct {
	spaces *ebpf.Map // cookie: space
	slots  *ebpf.Map // key: slot
	peers  *ebpf.Map // socket: the VIP and port that it connected to
	// marks has the backends that each namespace has connected to. It is not pinned, because a new daemon
	// lists all connections anyway, and earlier releases take another pin for damage.
	marks *ebpf.Map
	// refusals counts the connections that the programs have refused. It is not pinned either.
	refusals *ebpf.Map
}

// openTables opens the pinned maps, or creates them.
func openTables(dir string) (*tables, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(filepath.Dir(dir), &fs); err != nil || fs.Type != unix.BPF_FS_MAGIC {
		return nil, datapath.Errorf(datapath.Unsupported,
			"no BPF file system is mounted at %s; run `mount -t bpf bpf %[1]s`", filepath.Dir(dir))
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}

	word := &btf.Int{Name: "int", Size: 4}
	t := &tables{}
	for _, m := range []struct {
		to   **ebpf.Map
		spec ebpf.MapSpec
	}{
		{to: &t.spaces, spec: ebpf.MapSpec{
			Name: "spaces", Type: ebpf.LPMTrie, KeySize: 12, ValueSize: 8 * maxNetworks,
			MaxEntries: maxNamespaces,
		}},
		{to: &t.slots, spec: ebpf.MapSpec{
			Name: "slots", Type: ebpf.LPMTrie, KeySize: 36, ValueSize: 32,
			MaxEntries: maxSlots,
		}},
		{to: &t.peers, spec: ebpf.MapSpec{
			Name: "peers", Type: ebpf.SkStorage, KeySize: 4, ValueSize: 20,
			Key: word, Value: &btf.Array{Index: word, Type: word, Nelems: 5},
		}},
	} {
		opened, err := openPinnedMap(dir, &m.spec)
		if err != nil {
			t.close()
			return nil, mapError(m.spec.Name, err)
		}
		*m.to = opened
	}

	var err error
	t.marks, err = ebpf.NewMap(&ebpf.MapSpec{
		Name: "marks", Type: ebpf.LPMTrie, KeySize: 4 + markBits/8, ValueSize: 4,
		MaxEntries: maxMarks, Flags: unix.BPF_F_NO_PREALLOC,
	})
	if err != nil {
		t.close()
		return nil, mapError("marks", err)
	}

	t.refusals, err = ebpf.NewMap(&ebpf.MapSpec{
		Name: "refusals", Type: ebpf.LRUHash, KeySize: uint32(binary.Size(refusal{})), ValueSize: 8, MaxEntries: maxRefusals,
	})
	if err != nil {
		t.close()
		return nil, mapError("refusals", err)
	}
	return t, nil
}

// mapError explains why the kernel refused a map. For EPERM, the library suggests a higher RLIMIT_MEMLOCK,
// which applies only to kernels that are too old for the programs.
func mapError(name string, err error) error {
	if !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("failed to create map %s: %w", name, err)
	}
	if release, older := hostinfo.OlderThan(5, 11); older {
		return datapath.Errorf(datapath.Unsupported, "socket-level load balancing needs Linux 6.1, but this is %s", release)
	}
	return fmt.Errorf("failed to create map %s: %w (the kernel is locked down, or the daemon lacks CAP_BPF)", name, unix.EPERM)
}

// openPinnedMap opens or creates a map in dir. It replaces an incompatible one, which another
// version has pinned.
func openPinnedMap(dir string, spec *ebpf.MapSpec) (*ebpf.Map, error) {
	spec.Flags = unix.BPF_F_NO_PREALLOC
	spec.Pinning = ebpf.PinByName
	options := ebpf.MapOptions{PinPath: dir}
	m, err := ebpf.NewMapWithOptions(spec, options)
	if !errors.Is(err, ebpf.ErrMapIncompatible) {
		return m, err
	}

	if err := os.Remove(filepath.Join(dir, spec.Name)); err != nil {
		return nil, err
	}
	return ebpf.NewMapWithOptions(spec, options)
}

func (t *tables) close() {
	if t != nil {
		for _, m := range []*ebpf.Map{t.spaces, t.slots, t.peers, t.marks, t.refusals} {
			m.Close() // safe on nil
		}
	}
}

// read returns the contents of the maps.
func (t *tables) read() (slots, map[cookie]space, error) {
	all := slots{}
	k, s := key{}, slot{}
	slotIter := t.slots.Iterate()
	for slotIter.Next(&k, &s) {
		s.Flows = 0
		all[k] = s
	}

	spaces := map[cookie]space{}
	c, networkKeys := cookie{}, space{}
	spaceIter := t.spaces.Iterate()
	for spaceIter.Next(&c, &networkKeys) {
		spaces[c] = networkKeys
	}
	return all, spaces, errors.Join(slotIter.Err(), spaceIter.Err())
}

// writeSpaces updates the spaces map from prev to next, skipping unchanged entries.
func (t *tables) writeSpaces(prev, next map[cookie]space) error {
	for c, networkKeys := range next {
		if prev[c] == networkKeys {
			continue
		}
		if err := t.spaces.Put(c, networkKeys); err != nil {
			return err
		}
	}

	for c := range prev {
		if _, kept := next[c]; kept {
			continue
		}
		if err := t.spaces.Delete(c); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
			return err
		}
	}
	return nil
}

const pinnedMaps = 3

// hooks lists the attach points, with the names of their pins.
var hooks = []struct {
	name    string
	at      ebpf.AttachType
	program func(ipv6 bool, t *tables) asm.Instructions
	ipv6    bool
}{
	{"connect4", ebpf.AttachCGroupInet4Connect, connect, false},
	{"connect6", ebpf.AttachCGroupInet6Connect, connect, true},
	{"getpeername4", ebpf.AttachCgroupInet4GetPeername, getpeername, false},
	{"getpeername6", ebpf.AttachCgroupInet6GetPeername, getpeername, true},
}

// attach attaches the programs, replacing any that are already attached.
func attach(t *tables, dir string) (links []link.Link, err error) {
	defer func() {
		if err != nil {
			for _, l := range links {
				l.Close()
			}
			links = nil
		}
	}()

	root, err := cgroupRoot()
	if err != nil {
		return nil, err
	}

	for _, h := range hooks {
		p, err := ebpf.NewProgram(&ebpf.ProgramSpec{
			Name:         "heddle_" + h.name,
			Type:         ebpf.CGroupSockAddr,
			AttachType:   h.at,
			Instructions: h.program(h.ipv6, t),
		})
		if err != nil {
			return links, datapath.Errorf(datapath.Unsupported,
				"failed to load the %s program, which needs Linux 6.1: %w", h.name, err)
		}
		defer p.Close()

		pin := filepath.Join(dir, h.name)
		l, err := link.LoadPinnedLink(pin, nil)
		if err == nil {
			if l.Update(p) == nil {
				links = append(links, l)
				continue
			}
			l.Close() // it was detached externally
			err = os.Remove(pin)
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return links, err
		}

		l, err = link.AttachCgroup(link.CgroupOptions{Path: root, Attach: h.at, Program: p})
		if err != nil {
			return links, fmt.Errorf("failed to attach %s: %w", h.name, err)
		}
		links = append(links, l)
		if err := l.Pin(pin); err != nil {
			return links, fmt.Errorf("failed to pin %s: %w", h.name, err)
		}
	}
	return links, nil
}

// detach detaches the programs explicitly, because an unpinned program may keep running for a
// moment.
func detach(dir string) error {
	for _, h := range hooks {
		pinned, err := link.LoadPinnedLink(filepath.Join(dir, h.name), nil)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}

		err = pinned.Detach()
		pinned.Close()
		if err != nil {
			return fmt.Errorf("failed to detach %s: %w", h.name, err)
		}
	}
	return nil
}

// cgroupRoot returns the root of the host's cgroup v2 hierarchy.
func cgroupRoot() (string, error) {
	b, err := os.ReadFile("/proc/1/cgroup")
	if err != nil {
		return "", err
	}
	if strings.Contains(string(b), "\n0::/..") || strings.HasPrefix(string(b), "0::/..") {
		return "", datapath.Errorf(datapath.Unsupported,
			"cannot access the host's root cgroup; run the daemon in the host's cgroup namespace")
	}

	for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		var fs unix.Statfs_t
		if err := unix.Statfs(dir, &fs); err == nil && fs.Type == unix.CGROUP2_SUPER_MAGIC {
			return dir, nil
		}
	}
	return "", datapath.Errorf(datapath.Unsupported,
		"cgroup v2 is not mounted at /sys/fs/cgroup")
}
