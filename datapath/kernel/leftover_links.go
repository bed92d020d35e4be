package kernel

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// findLeftoverLinks searches, once, every network namespace that a process or a mount keeps alive
// for links left by an earlier daemon. It skips the links of a daemon that runs in another host
// namespace, which it recognises by their parents.
func (r *reader) findLeftoverLinks() {
	k := r.k
	if k.searched {
		return
	}
	k.searched = true
	known := map[uint64]bool{k.host.Inode: true}
	for _, h := range k.own {
		known[h.Inode] = true
	}
	type place struct {
		inode uint64
		name  string
	}
	wanted, handed := map[place]bool{}, map[datapath.Owner]datapath.Link{}
	for key, l := range r.want.links {
		wanted[place{key.NS.Inode, key.Name}] = true
		if !l.HandoverAddrs.IsEmpty() {
			handed[l.Owner] = *l
		}
	}
	for _, path := range namespacePaths() {
		inode, err := netns.Inode(path)
		if err != nil || known[inode] {
			continue // gone, or already searched
		}
		known[inode] = true
		h, err := rtnl.Open(path, inode)
		if err != nil {
			continue
		}
		links, _ := h.Links()
		for _, l := range links {
			guest := datapath.Link{Kind: datapath.Kind(l.Kind)}.InWorkload()
			if !guest || !l.Ours() || wanted[place{inode, l.Name}] || !k.hasParentHere(h, l) {
				continue
			}
			if taken, ok := handed[l.Owner()]; ok {
				r.s.Links[taken.Key()] = datapath.LinkState{Link: taken, Up: true}
			} else {
				k.leftoverLinks[datapath.LinkKey{
					NS: datapath.NS{Path: path, Inode: inode}, Name: l.Name,
				}] = true
			}
		}
		h.Close()
	}
}

// hasParentHere reports whether the parent of a link in another namespace is in the host's
// namespace or in one of heddle's.
func (k *Kernel) hasParentHere(h *rtnl.Conn, l rtnl.Link) bool {
	ok := func(at *namespace) bool {
		into, err := h.HasPeerIn(l, at.File)
		return err == nil && into
	}
	for _, n := range k.own {
		if ok(n) {
			return true
		}
	}
	return ok(k.host)
}

// namespacePaths returns paths to all network namespaces that are visible to this process.
func namespacePaths() []string {
	paths, _ := filepath.Glob("/proc/[0-9]*/ns/net")
	mounts, _ := os.ReadFile("/proc/thread-self/mountinfo")
	const root, point = 3, 4 // fields of a line (proc_pid_mountinfo(5))
	for line := range strings.Lines(string(mounts)) {
		if f := strings.Fields(line); len(f) > point && strings.HasPrefix(f[root], "net:[") {
			paths = append(paths, f[point])
		}
	}
	return paths
}
