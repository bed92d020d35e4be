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
)

const (
	maxNetworks   = 16      // networks with services, per workload
	maxNamespaces = 1 << 14 // workload namespaces
	maxSlots      = 1 << 17 // enough for 6,000 services with 10 dual-stack backends
)

// space lists the keys of a namespace's networks, in order of precedence.
type space [maxNetworks][8]byte

// cookie is a network namespace cookie, as a trie key.
type cookie struct {
	Bits uint32 // prefix length, always 64
	ID   [8]byte
}

func cookieOf(id uint64) cookie {
	return cookie{64, [8]byte(binary.NativeEndian.AppendUint64(nil, id))}
}

// tables holds the maps that the programs share. Those that the daemon updates are LPM tries with
// full-length keys, because a trie element stays valid while a program reads it. A hash map could
// reuse the element for another key.
type tables struct {
	spaces *ebpf.Map // cookie: space
	slots  *ebpf.Map // key: slot
	peers  *ebpf.Map // socket: the VIP and port that it connected to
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
		{
			&t.spaces,
			ebpf.MapSpec{
				Name: "spaces", Type: ebpf.LPMTrie, KeySize: 12, ValueSize: 8 * maxNetworks,
				MaxEntries: maxNamespaces,
			},
		},
		{
			&t.slots,
			ebpf.MapSpec{
				Name: "slots", Type: ebpf.LPMTrie, KeySize: 36, ValueSize: 32,
				MaxEntries: maxSlots,
			},
		},
		{
			&t.peers,
			ebpf.MapSpec{
				Name: "peers", Type: ebpf.SkStorage, KeySize: 4, ValueSize: 20, Key: word,
				Value: &btf.Array{Index: word, Type: word, Nelems: 5},
			},
		},
	} {
		m.spec.Flags, m.spec.Pinning = unix.BPF_F_NO_PREALLOC, ebpf.PinByName
		created, err := ebpf.NewMapWithOptions(&m.spec, ebpf.MapOptions{PinPath: dir})
		if errors.Is(err, ebpf.ErrMapIncompatible) { // pinned by another version
			if err = os.Remove(filepath.Join(dir, m.spec.Name)); err == nil {
				created, err = ebpf.NewMapWithOptions(&m.spec, ebpf.MapOptions{PinPath: dir})
			}
		}
		if err != nil {
			t.close()
			return nil, fmt.Errorf("failed to create map %s: %w", m.spec.Name, err)
		}
		*m.to = created
	}
	return t, nil
}

func (t *tables) close() {
	if t != nil {
		for _, m := range []*ebpf.Map{t.spaces, t.slots, t.peers} {
			m.Close() // safe on nil
		}
	}
}

// read returns the contents of the maps.
func (t *tables) read() (slots, map[cookie]space, error) {
	all, k, s := slots{}, key{}, slot{}
	i := t.slots.Iterate()
	for i.Next(&k, &s) {
		s.Flows = 0
		all[k] = s
	}
	spaces, c, in := map[cookie]space{}, cookie{}, space{}
	j := t.spaces.Iterate()
	for j.Next(&c, &in) {
		spaces[c] = in
	}
	return all, spaces, errors.Join(i.Err(), j.Err())
}

const pinnedMaps = 3

// hooks lists the attach points, with the names of their pins.
var hooks = []struct {
	name string
	at   ebpf.AttachType
	code func(six bool, t *tables) asm.Instructions
	six  bool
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
	root, err := cgroups()
	if err != nil {
		return nil, err
	}
	for _, h := range hooks {
		p, err := ebpf.NewProgram(&ebpf.ProgramSpec{
			Name: "heddle_" + h.name, Type: ebpf.CGroupSockAddr, AttachType: h.at,
			Instructions: h.code(h.six, t),
		})
		if err != nil {
			return links, datapath.Errorf(datapath.Unsupported,
				"failed to load the %s program, which needs Linux 6.1: %w", h.name, err)
		}
		defer p.Close()
		pin := filepath.Join(dir, h.name)
		l, err := link.LoadPinnedLink(pin, nil)
		if err == nil && l.Update(p) != nil { // it was detached externally
			l.Close()
			err = os.Remove(pin)
		} else if err == nil {
			links = append(links, l)
			continue
		}
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return links, err
		}
		if l, err = link.AttachCgroup(link.CgroupOptions{
			Path: root, Attach: h.at, Program: p,
		}); err != nil {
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
		l, err := link.LoadPinnedLink(filepath.Join(dir, h.name), nil)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		err = l.Detach()
		l.Close()
		if err != nil {
			return fmt.Errorf("failed to detach %s: %w", h.name, err)
		}
	}
	return nil
}

// cgroups returns the root of the host's cgroup v2 hierarchy.
func cgroups() (string, error) {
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
