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

	visited := map[uint64]bool{k.host.Inode: true}
	for _, h := range k.own {
		visited[h.Inode] = true
	}

	type place struct {
		inode uint64
		name  string
	}
	wanted, handedOver := map[place]bool{}, map[datapath.Owner]datapath.Link{}
	for key, l := range r.want.links {
		wanted[place{key.NS.Inode, key.Name}] = true
		if !l.HandoverAddrs.IsEmpty() {
			handedOver[l.Owner] = *l
		}
	}

	for _, path := range namespacePaths() {
		inode, err := netns.Inode(path)
		if err != nil || visited[inode] {
			continue // gone, or already searched
		}
		visited[inode] = true
		h, err := rtnl.Open(path, inode)
		if err != nil {
			continue
		}

		links, _ := h.Links()
		for _, l := range links {
			inWorkload := datapath.Link{Kind: datapath.Kind(l.Kind)}.InWorkload()
			if !inWorkload || !l.Ours() || wanted[place{inode, l.Name}] || !k.hasParentHere(h, l) {
				continue
			}
			if taken, ok := handedOver[l.Owner()]; ok {
				r.state.Links[taken.Key()] = datapath.LinkState{Link: taken, Up: true}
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
	isParentIn := func(at *namespace) bool {
		into, err := h.HasPeerIn(l, at.File)
		return err == nil && into
	}
	for _, n := range k.own {
		if isParentIn(n) {
			return true
		}
	}
	return isParentIn(k.host)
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
