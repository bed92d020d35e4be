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
// namespace, which it recognizes by their parents.
func (r *reader) findLeftoverLinks() {
	if r.k.searchedLeftovers {
		return
	}
	r.k.searchedLeftovers = true

	search := leftoverSearch{
		reader:     r,
		desired:    map[linkByInode]bool{},
		handedOver: map[datapath.Owner]datapath.Link{},
	}
	for key, link := range r.want.links {
		search.desired[linkByInode{inode: key.NS.Inode, name: key.Name}] = true
		if !link.HandoverAddrs.IsEmpty() {
			search.handedOver[link.Owner] = *link
		}
	}

	visited := map[uint64]bool{r.k.host.Inode: true}
	for _, n := range r.k.own {
		visited[n.Inode] = true
	}
	for _, path := range namespacePaths() {
		inode, err := netns.Inode(path)
		if err != nil || visited[inode] {
			continue // gone, or already searched
		}
		visited[inode] = true
		search.visit(datapath.NS{Path: path, Inode: inode})
	}
}

// leftoverSearch holds the desired links that findLeftoverLinks compares its findings with.
type leftoverSearch struct {
	*reader
	desired    map[linkByInode]bool
	handedOver map[datapath.Owner]datapath.Link // links that a container engine moves itself
}

// linkByInode identifies a link regardless of the path to its namespace.
type linkByInode struct {
	inode uint64
	name  string
}

// visit records the leftover links of one namespace, if it can be read.
func (s leftoverSearch) visit(ns datapath.NS) {
	conn, err := rtnl.Open(ns.Path, ns.Inode)
	if err != nil {
		return
	}
	defer conn.Close()

	links, _ := conn.Links()
	for _, link := range links {
		isWorkloadKind := datapath.Link{Kind: datapath.Kind(link.Kind)}.InWorkload()
		isDesired := s.desired[linkByInode{inode: ns.Inode, name: link.Name}]
		if !isWorkloadKind || !link.Ours() || isDesired || !s.k.hasParentHere(conn, link) {
			continue
		}

		if want, ok := s.handedOver[link.Owner()]; ok {
			s.state.Links[want.Key()] = datapath.LinkState{Link: want, Up: true}
		} else {
			s.k.leftoverLinks[datapath.LinkKey{NS: ns, Name: link.Name}] = true
		}
	}
}

// hasParentHere reports whether the parent of a link in another namespace is in the host's
// namespace or in one of heddle's.
func (k *Kernel) hasParentHere(conn *rtnl.Conn, link rtnl.Link) bool {
	hasParentIn := func(n *namespace) bool {
		found, err := conn.HasPeerIn(link, n.File)
		return err == nil && found
	}

	for _, n := range k.own {
		if hasParentIn(n) {
			return true
		}
	}
	return hasParentIn(k.host)
}

// namespacePaths returns paths to all network namespaces that are visible to this process.
func namespacePaths() []string {
	paths, _ := filepath.Glob("/proc/[0-9]*/ns/net")

	const root, mountPoint = 3, 4 // fields of a line; see proc_pid_mountinfo(5)
	mounts, _ := os.ReadFile("/proc/thread-self/mountinfo")
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		if len(fields) > mountPoint && strings.HasPrefix(fields[root], "net:[") {
			paths = append(paths, fields[mountPoint])
		}
	}
	return paths
}
