// Package socketlb load-balances TCP connections to virtual IPs with eBPF, by rewriting the
// destination when a socket connects. It needs neither per-packet NAT nor connection tracking.
//
// Four programs on the host's root cgroup intercept connect(2) and getpeername(2). They map the
// socket's namespace cookie to its networks, the networks to their VIPs, and the VIPs to their
// backends. All workloads on the node share the maps, so each change is written once. Programs and
// maps are pinned, so they keep working without the daemon, and the next daemon adopts them.
package socketlb

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/link"

	"github.com/heddle-net/heddle/datapath"
)

// Kernel provides access to network namespaces.
type Kernel interface {
	// Cookie returns a namespace's cookie, which is never reused.
	Cookie(datapath.NS) (uint64, error)
	// CheckClose returns an error if the kernel does not support CloseConnections.
	CheckClose() error
	// CloseConnections terminates the TCP connections in ns for which ends returns true. The sockets
	// have their values in the storage map with the descriptor sockets.
	CloseConnections(ns datapath.NS, sockets int, ends func(datapath.StoredSocket) bool) error

	// Package nft describes the methods that send connection attempts to other backends.
	HasMoves(datapath.NS) bool
	Moved(datapath.NS) (datapath.Moves, error)
	SetMoves(ns datapath.NS, waiting, moved datapath.Moves) (remain bool, err error)
	RemoveMoves(datapath.NS) error
}

// Sockets manages the programs and their maps. Only Forget, EachMap, Traffic and TakeRefusals are safe for concurrent use.
type Sockets struct {
	kernel Kernel
	dir    string

	mu      sync.Mutex             // guards tables and cookies
	tables  *tables                // nil if not loaded
	cookies map[datapath.NS]uint64 // cache
	links   []link.Link

	served    map[[8]byte][]*datapath.VIP // installed VIPs by network; nil if unknown
	spaces    map[cookie]space            // installed networks by namespace cookie
	clients   map[datapath.NS]client      // the namespaces that may have balanced connections
	histories map[cookie]*history         // of the clients
	toCheck   map[datapath.NS]bool        // clients of a network in which a backend was removed
	rescues   map[datapath.NS]*rescue     // nil before the first Set

	neededSlots, neededSpaces atomic.Int64 // also if they do not fit
}

// client is a namespace, with the keys of its networks in order of precedence.
type client struct {
	cookie   cookie
	networks [][8]byte
	hasRules bool // nftables can balance its TCP
}

// spacesOf returns the entries of the spaces map. A client with too many networks gets none, but keeps the
// installed one until its rules take over. It stays a client, because its earlier connections remain.
func spacesOf(clients map[datapath.NS]client, installed map[cookie]space) map[cookie]space {
	spaces := make(map[cookie]space, len(clients))
	for _, c := range clients {
		if len(c.networks) <= maxNetworks {
			var all space
			copy(all[:], c.networks)
			spaces[c.cookie] = all
		} else if earlier, exists := installed[c.cookie]; exists && !c.hasRules {
			spaces[c.cookie] = earlier
		}
	}
	return spaces
}

// New returns a Sockets that will pin its programs and maps in dir, on a bpffs. It loads nothing
// yet.
func New(k Kernel, dir string) *Sockets {
	return &Sockets{
		kernel:  k,
		dir:     dir,
		cookies: map[datapath.NS]uint64{},
		toCheck: map[datapath.NS]bool{},
	}
}

// Forget drops the cached cookie of a namespace that may have been replaced.
func (s *Sockets) Forget(ns datapath.NS) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.cookies, ns)
}

// cookie returns the cookie of the namespace that is currently at ns.
func (s *Sockets) cookie(ns datapath.NS) (uint64, error) {
	s.mu.Lock() // held during the lookup, so that a later Forget drops its result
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

// Set applies the desired balancers and returns the namespaces that do not exist. If there are no
// VIPs, or after an error, it removes the programs and maps.
func (s *Sockets) Set(all []datapath.Balancer) (absent []datapath.NS, err error) {
	s.setRescues(all)
	if absent, err = s.set(all); err != nil {
		err = errors.Join(err, s.remove())
	}
	return absent, err
}

func (s *Sockets) set(all []datapath.Balancer) (absent []datapath.NS, err error) {
	served := make(map[[8]byte][]*datapath.VIP, len(s.served))
	clients := make(map[datapath.NS]client, len(s.spaces))
	for _, b := range all {
		if b.PerPacket {
			continue
		}

		var networks [][8]byte
		for _, network := range b.Networks {
			if len(network.VIPs) > 0 {
				key := networkKey(network.Network)
				networks, served[key] = append(networks, key), network.VIPs
			}
		}
		if len(networks) == 0 {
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
		clients[b.NS] = client{cookie: cookieOf(id), networks: networks, hasRules: b.HasTCPRules}
	}

	s.closeInEmptiedNetworks(all, clients)
	s.neededSpaces.Store(int64(len(clients)))
	if len(served) == 0 {
		s.neededSlots.Store(0)
		return nil, s.remove()
	}
	if err := s.kernel.CheckClose(); err != nil { // the clients of a removed backend would hang
		return nil, err
	}

	if !s.isIntact() {
		s.Close()
		t, err := openTables(s.dir)
		if err != nil {
			return nil, err
		}
		s.setTables(t)
	}

	if err := s.write(served, clients); err != nil {
		return nil, fmt.Errorf("failed to write the service maps: %w", err)
	}
	if s.links == nil {
		s.links, err = attach(s.tables, s.dir)
	}
	return absent, err
}

// closeInEmptiedNetworks terminates the connections to each network's last virtual IP. A namespace that has no
// other cannot wait for CloseStale, because the map that identifies its connections may be about to go.
func (s *Sockets) closeInEmptiedNetworks(all []datapath.Balancer, next map[datapath.NS]client) {
	for _, b := range all {
		c := s.clients[b.NS]
		isEmptied := func(n datapath.NetworkVIPs) bool {
			return len(n.VIPs) == 0 && slices.Contains(c.networks, networkKey(n.Network))
		}
		if len(c.networks) == 0 || !slices.ContainsFunc(b.Networks, isEmptied) {
			continue
		}

		if _, isClient := next[b.NS]; isClient {
			s.toCheck[b.NS], s.histories[c.cookie].listed = true, false
		} else if len(b.VIPs()) == 0 {
			_ = s.closeStaleIn(b.NS, nil, s.histories[c.cookie]) // after a failure, they continue as direct ones
		}
	}
}

func (s *Sockets) setTables(t *tables) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tables = t
}

// write updates the map entries that changed.
func (s *Sockets) write(served map[[8]byte][]*datapath.VIP, clients map[datapath.NS]client) (err error) {
	prev, next, endsFlows := slots{}, slots{}, map[[8]byte]bool{}
	if s.served == nil {
		if prev, s.spaces, err = s.tables.read(); err != nil {
			return err
		}
		s.neededSlots.Store(int64(len(prev)))
	}
	for n, vips := range served {
		installed := s.served[n]
		if s.served == nil {
			installed = prev.installed(n, vips)
		}
		served[n] = datapath.KeepUnknown(vips, installed)
	}

	networks := maps.Clone(served)
	maps.Copy(networks, s.served)
	for n := range networks {
		for _, c := range datapath.ChangedVIPs(s.served[n], served[n]) {
			prev.add(n, c.Old)
			next.add(n, c.New)
			endsFlows[n] = endsFlows[n] || s.served == nil || c.EndsFlows("tcp")
		}
	}
	s.neededSlots.Add(int64(len(next) - len(prev)))
	if err := writeSlots(s.tables.slots, prev, next); err != nil {
		return err
	}
	spaces := spacesOf(clients, s.spaces)
	if err := s.tables.writeSpaces(s.spaces, spaces); err != nil {
		return err
	}

	s.served, s.spaces = served, spaces
	s.setClients(clients)
	return s.scheduleChecks(endsFlows)
}

// setClients replaces the clients. A new one is not taken to be without connections, because it may have
// been attached before.
func (s *Sockets) setClients(clients map[datapath.NS]client) {
	histories := make(map[cookie]*history, len(clients))
	for _, c := range clients {
		if histories[c.cookie] = s.histories[c.cookie]; histories[c.cookie] == nil {
			histories[c.cookie] = &history{reached: datapath.Targets{}}
		}
	}
	s.clients, s.histories = clients, histories
}

// scheduleChecks has CloseStale check the clients of the networks in which flows end. It must be called
// after the slots have changed, when a removed backend can get no more marks.
func (s *Sockets) scheduleChecks(endsFlows map[[8]byte]bool) error {
	isAffected := false
	for ns, c := range s.clients {
		if slices.ContainsFunc(c.networks, func(n [8]byte) bool { return endsFlows[n] }) {
			s.toCheck[ns], isAffected = true, true
		}
	}
	if !isAffected {
		return nil
	}
	return s.collectMarks()
}

// EachMap calls each for the maps that can fill up.
func (s *Sockets) EachMap(each func(name string, entries, limit int)) {
	each("service_backends", int(s.neededSlots.Load()), maxSlots)
	each("service_clients", int(s.neededSpaces.Load()), maxNamespaces)
}

// CloseStale terminates, in one namespace, the connections whose backends are neither active nor draining,
// so that their clients do not hang. It reports whether more namespaces remain.
func (s *Sockets) CloseStale() (more bool, err error) {
	for ns := range s.toCheck {
		delete(s.toCheck, ns)
		c, ok := s.clients[ns]
		h := s.histories[c.cookie]
		if !ok || h.listed && len(h.reached) == 0 {
			continue
		}

		if vipAt := s.vipsOf(c); h.mayHaveStale(vipAt) {
			err = s.closeStaleIn(ns, vipAt, h)
			break
		}
	}
	return len(s.toCheck) > 0, err
}

// vipsOf returns a client's VIPs by address.
func (s *Sockets) vipsOf(c client) map[netip.Addr]*datapath.VIP {
	vipAt := map[netip.Addr]*datapath.VIP{}
	for _, n := range slices.Backward(c.networks) { // the first network takes precedence
		for _, v := range s.served[n] {
			for _, a := range v.Addrs {
				vipAt[a] = v
			}
		}
	}
	return vipAt
}

// closeStaleIn lists a namespace's connections, closes the stale ones, and brings its history up to date.
func (s *Sockets) closeStaleIn(ns datapath.NS, vipAt map[netip.Addr]*datapath.VIP, h *history) error {
	isStale := func(t datapath.Target) bool { return !vipAt[t.Frontend.Addr].KeepsFlow(t.Frontend, t.Backend) }
	moves, err := s.movesIn(ns)
	if err != nil {
		return err
	}
	err = s.kernel.CloseConnections(ns, s.tables.peers.FD(), func(socket datapath.StoredSocket) bool {
		if socket.Value == nil {
			return false // a direct connection
		}
		t := datapath.Target{Frontend: decodeFrontend(socket.Value), Backend: cmp.Or(moves[socket.Ends], socket.To)}
		h.reached[t] = true
		return isStale(t)
	})
	if err != nil {
		return err
	}

	// A target without connections stays, because a socket is marked before it can be listed.
	maps.DeleteFunc(h.reached, func(t datapath.Target, _ bool) bool { return isStale(t) })
	h.listed = true
	return nil
}

// Traffic returns the connections that this node's workloads have made to each backend of a
// network's VIPs.
func (s *Sockets) Traffic(network string, vips []*datapath.VIP) (all []datapath.Traffic) {
	s.mu.Lock()
	var m *ebpf.Map
	if s.tables != nil {
		m, _ = s.tables.slots.Clone() // so that it can be read without the lock
	}
	s.mu.Unlock()
	if m == nil {
		return nil
	}
	defer m.Close()

	for _, v := range vips {
		vipSlots := slots{}
		vipSlots.add(networkKey(network), v)
		for k := range vipSlots {
			var current slot
			if m.Lookup(&k, &current) == nil && current.Flows > 0 {
				all = append(all, datapath.Traffic{
					Service: v.Service,
					Backend: decodeAddrPort(current.Addr, current.Port).Addr(),
					Flows:   current.Flows,
				})
			}
		}
	}
	return all
}

// Damaged reports whether a program or map was removed externally. No event reports that, so it must
// be polled.
func (s *Sockets) Damaged() bool { return s.links != nil && !s.isIntact() }

// isIntact reports whether everything is pinned and attached.
func (s *Sockets) isIntact() bool {
	for _, l := range s.links {
		if i, err := l.Info(); err != nil || i.Cgroup().CgroupId == 0 {
			return false
		}
	}
	pinned, _ := os.ReadDir(s.dir)
	return s.links != nil && len(pinned) == pinnedMaps+len(hooks)
}

// Close releases the programs and maps. Those that are pinned keep working.
func (s *Sockets) Close() {
	for _, l := range s.links {
		l.Close()
	}
	t := s.tables
	s.setTables(nil)
	t.close()
	s.links, s.served, s.spaces = nil, nil, nil
	s.setClients(nil)
}

func (s *Sockets) remove() error {
	s.Close()
	clear(s.toCheck)
	if err := errors.Join(detach(s.dir), os.RemoveAll(s.dir)); err != nil {
		return fmt.Errorf("failed to remove the socket-level load balancer: %w", err)
	}
	return nil
}
