// Package socketlb leads TCP connections to service addresses to backends at the moment when a
// socket connects, by eBPF: no packet is translated, and nothing is tracked.
//
// Four programs at the root of the host's cgroups see each connect(2) and getpeername(2). By the
// cookie of the socket's network namespace they know which networks it is in, by these the VIPs,
// and by them the backends: in maps that all workloads of the node share, so that a change is
// made once. Programs and maps are pinned. They go on without a daemon, and the next one takes
// over what is there.
package socketlb

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"

	"github.com/heddle-net/heddle/datapath"
)

// Kernel knows the namespaces.
type Kernel interface {
	// Cookie names a namespace as no other is named, or was.
	Cookie(datapath.NS) (uint64, error)
	// EndConnections ends the TCP connections of a namespace that ends picks, by what a map of
	// sockets has of each, and its peer.
	EndConnections(
		ns datapath.NS, sockets int, ends func(value []byte, peer netip.AddrPort) bool,
	) error
}

// Sockets are the programs and their maps. One goroutine uses them, but for Forget and Traffic.
type Sockets struct {
	kernel Kernel
	dir    string

	mu      sync.Mutex             // guards what others use, too
	tables  *tables                // nil while nothing stands
	cookies map[datapath.NS]uint64 // those that are known
	links   []link.Link

	served map[[8]byte][]*datapath.VIP // by network, as they stand; nil where that is not known
	spaces map[cookie]space            // by cookie, as they stand
	places map[datapath.NS]space
	ending map[datapath.NS]bool // where connections may have to end
}

// New does nothing yet. The directory is where programs and maps will be pinned, in a bpffs.
func New(k Kernel, dir string) *Sockets {
	return &Sockets{
		kernel: k, dir: dir, cookies: map[datapath.NS]uint64{}, ending: map[datapath.NS]bool{},
	}
}

// Forget says that another namespace may stand where one stood. Any goroutine may call it.
func (s *Sockets) Forget(ns datapath.NS) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.cookies, ns)
}

// cookie is that of the namespace which stands there.
func (s *Sockets) cookie(ns datapath.NS) (uint64, error) {
	s.mu.Lock() // before it is asked for: what is told later holds for what is noted here
	defer s.mu.Unlock()
	c, known := s.cookies[ns]
	if known {
		return c, nil
	}
	c, err := s.kernel.Cookie(ns)
	if err == nil {
		s.cookies[ns] = c
	}
	return c, err
}

// Set has the balancers lead TCP as wanted, but for those whose namespaces are absent. Where nobody
// wants a VIP, and after an error, nothing is left.
func (s *Sockets) Set(all []datapath.Balancer) (absent []datapath.NS, err error) {
	if absent, err = s.set(all); err != nil {
		err = errors.Join(err, s.remove())
	}
	return absent, err
}

func (s *Sockets) set(all []datapath.Balancer) (absent []datapath.NS, err error) {
	served, spaces, places := map[[8]byte][]*datapath.VIP{}, map[cookie]space{},
		map[datapath.NS]space{}
	for _, b := range all {
		if b.PerPacket {
			continue
		}
		in, n := space{}, 0
		for _, of := range b.Served {
			if len(of.VIPs) == 0 {
				continue
			}
			if n == mostNetworks {
				return nil, fmt.Errorf("the workload in %s is in more than %d networks with services", b.NS, mostNetworks)
			}
			in[n] = number(of.Network)
			served[in[n]] = of.VIPs
			n++
		}
		if n == 0 {
			continue
		}
		id, err := s.cookie(b.NS)
		if f := datapath.FaultOf(err); f == datapath.NoNamespace || f == datapath.Replaced {
			absent = append(absent, b.NS)
			continue
		}
		if err != nil {
			return nil, err
		}
		spaces[cookieOf(id)], places[b.NS] = in, in
	}
	if len(served) == 0 {
		return nil, s.remove()
	}
	if !s.stands() {
		s.Close()
		t, err := openTables(s.dir)
		if err != nil {
			return nil, err
		}
		s.know(t)
	}
	if err := s.write(served, spaces, places); err != nil {
		return nil, fmt.Errorf("write the maps of services: %w", err)
	}
	if s.links == nil {
		s.links, err = attach(s.tables, s.dir)
	}
	return absent, err
}

func (s *Sockets) know(t *tables) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tables = t
}

// write changes what differs.
func (s *Sockets) write(
	served map[[8]byte][]*datapath.VIP, spaces map[cookie]space, places map[datapath.NS]space,
) (err error) {
	was, now, ends := slots{}, slots{}, map[[8]byte]bool{}
	if s.served == nil {
		if was, s.spaces, err = s.tables.read(); err != nil {
			return err
		}
	}
	networks := maps.Clone(served)
	maps.Copy(networks, s.served)
	for n := range networks {
		for _, c := range datapath.ChangedVIPs(s.served[n], served[n]) {
			was.add(n, c.Was)
			now.add(n, c.Now)
			ends[n] = ends[n] || s.served == nil || c.Ends("tcp")
		}
	}
	if err := write(s.tables.slots, was, now); err != nil {
		return err
	}
	for c, in := range spaces {
		if s.spaces[c] != in {
			if err := s.tables.spaces.Put(c, in); err != nil {
				return err
			}
		}
	}
	for c := range s.spaces {
		if _, stays := spaces[c]; !stays {
			if err := s.tables.spaces.Delete(c); err != nil &&
				!errors.Is(err, ebpf.ErrKeyNotExist) {
				return err
			}
		}
	}
	s.served, s.spaces, s.places = served, spaces, places
	for ns, in := range places {
		for _, n := range in {
			if ends[n] {
				s.ending[ns] = true
			}
		}
	}
	return nil
}

// End ends connections whose backends are neither used nor kept, in one namespace, and says whether
// there is another to look at. Their programs would wait for an answer that nobody gives.
func (s *Sockets) End() (more bool, err error) {
	for ns := range s.ending {
		delete(s.ending, ns)
		in, there := s.places[ns]
		if !there {
			continue
		}
		at := map[netip.Addr]*datapath.VIP{}
		for _, n := range slices.Backward(in[:]) { // the first counts
			for _, v := range s.served[n] {
				for _, a := range v.Addrs {
					at[a] = v
				}
			}
		}
		err = s.kernel.EndConnections(ns, s.tables.peers.FD(),
			func(value []byte, peer netip.AddrPort) bool {
				front := frontOf(value)
				return !at[front.Addr].Keeps(front, peer)
			})
		break
	}
	return len(s.ending) > 0, err
}

// Traffic is what was led to the backends of a network's VIPs, from all workloads of this node.
func (s *Sockets) Traffic(network string, vips []*datapath.VIP) (all []datapath.Traffic) {
	s.mu.Lock()
	var m *ebpf.Map
	if s.tables != nil {
		m, _ = s.tables.slots.Clone() // so that nobody waits while it is read
	}
	s.mu.Unlock()
	if m == nil {
		return nil
	}
	defer m.Close()
	for _, v := range vips {
		there := slots{}
		there.add(number(network), v)
		for k := range there {
			var is slot
			if m.Lookup(&k, &is) == nil && is.Flows > 0 {
				all = append(all, datapath.Traffic{
					Service: v.Service, Backend: address(is.Addr, is.Port).Addr(), Flows: is.Flows,
				})
			}
		}
	}
	return all
}

// Harmed says whether others have taken away some of what stands. Nobody tells of that.
func (s *Sockets) Harmed() bool { return s.links != nil && !s.stands() }

// stands says whether all is pinned and attached.
func (s *Sockets) stands() bool {
	for _, l := range s.links {
		if i, err := l.Info(); err != nil || i.Cgroup().CgroupId == 0 {
			return false
		}
	}
	pinned, _ := os.ReadDir(s.dir)
	return s.links != nil && len(pinned) == pinnedMaps+len(hooks)
}

// Close lets go of all, which goes on as far as it is pinned.
func (s *Sockets) Close() {
	for _, l := range s.links {
		l.Close()
	}
	t := s.tables
	s.know(nil)
	t.close()
	s.links, s.served, s.spaces = nil, nil, nil
}

func (s *Sockets) remove() error {
	s.Close()
	clear(s.ending)
	if err := errors.Join(detach(s.dir), os.RemoveAll(s.dir)); err != nil {
		return fmt.Errorf("remove the programs for services: %w", err)
	}
	return nil
}
