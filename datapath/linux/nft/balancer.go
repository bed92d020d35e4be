package nft

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"runtime"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Balancer reads and changes the load-balancing rules of one namespace. It keeps the namespace
// alive until it is closed. It is not safe for concurrent use.
type Balancer struct {
	conn  *Conn
	ns    datapath.NS
	file  *os.File
	inode uint64

	surplus map[datapath.Frontend]surplusSlots
}

// OpenBalancer opens the balancer of a namespace.
func (t *Tables) OpenBalancer(ns datapath.NS) (*Balancer, error) {
	f, err := t.namespaces.Open(ns)
	if err != nil {
		return nil, err
	}

	inode, err := netns.InodeOf(f)
	if err != nil {
		f.Close()
		return nil, err
	}
	conn, err := t.Open(f)
	if err != nil {
		f.Close()
		return nil, err
	}
	return &Balancer{conn: conn, ns: ns, file: f, inode: inode}, nil
}

// Namespace returns the open namespace.
func (b *Balancer) Namespace() *os.File { return b.file }

// Inode returns the namespace's inode.
func (b *Balancer) Inode() uint64 { return b.inode }

// Close releases the namespace. Within about 20 ms of a change, it blocks until the kernel has
// finished cleaning up.
func (b *Balancer) Close() {
	b.conn.Close()
	b.file.Close()
}

// Generation returns the namespace's nftables generation, which changes with every transaction.
func (b *Balancer) Generation() (uint32, error) { return b.conn.generation() }

// Read returns the installed VIPs, compared with want. It fails if the table exists but is not
// heddle's. If its rules are copies, it renews them first.
func (b *Balancer) Read(want []*datapath.VIP) (datapath.BalancerState, error) {
	const attempts = 10
	for range attempts {
		state := datapath.BalancerState{}
		var err error
		if state.Generation, err = b.conn.generation(); err != nil {
			return state, err
		}
		installed, err := b.conn.readBalancer()
		if err != nil {
			return state, fmt.Errorf("failed to read the service rules in %s: %w", b.ns, err)
		}
		if current, err := b.conn.generation(); err != nil || current != state.Generation {
			continue
		}

		if installed.foreign {
			return state, datapath.Errorf(datapath.Foreign,
				"nftables table `inet %s` in %s was not created by heddle; rename it, or remove it with `nft delete table inet %s`", balancerTable.name, b.ns, balancerTable.name)
		}
		if installed.copied && installed.isIntact() {
			if err := b.renewRules(state.Generation, installed); err == nil || errors.Is(err, unix.ERESTART) {
				continue
			}
			installed.malformed = true // the table is replaced instead
		}
		installed.compare(want, &state)
		if b.surplus = nil; state.Intact {
			b.surplus = installed.surplus()
		}
		return state, nil
	}
	return datapath.BalancerState{},
		fmt.Errorf("failed to read the service rules in %s: another process keeps changing the ruleset", b.ns)
}

// renewRules writes the rules of an intact table again. Its backends stay, including those of unknown nodes.
func (b *Balancer) renewRules(generation uint32, installed *balancerState) error {
	rules := sharedRules(balancerVersion())
	for _, ch := range installed.chains {
		for _, f := range families {
			if backends, ok := parseBackendChain(f, ch.name); ok && !isShared(ch.name) {
				rules = append(rules, pickRules(f, backends, balancerVersion())...)
			}
		}
	}

	all, err := balancerRuleMessages(rules)
	if err != nil {
		return err
	}
	err = b.conn.transactAt(generation, slices.Insert(all, 0, balancerTable.message(unix.NFT_MSG_DELRULE, 0))...)
	if err == nil && HasTimeoutPolicies() {
		_, err = b.conn.install(balancerTimeouts())
	}
	return err
}

// Write applies changes atomically and returns the new generation. If the namespace is not
// at the given generation, it changes nothing and returns datapath.ErrOtherGeneration. If recreate
// is set, it first replaces the table with an empty one. A list that shrinks leaves surplus slots for Prune.
//
// The rules count the flows to each backend. Write adds to reached the targets whose counts it discards,
// unless they were zero.
func (b *Balancer) Write(
	generation uint32, recreate bool, changes []datapath.VIPChange, reached datapath.Targets,
) (uint32, error) {
	w := newChangeWriter()
	if !recreate {
		maps.Copy(w.surplus, b.surplus)
	}
	w.change(changes)

	transactions, err := b.transactions(w, recreate)
	if err != nil {
		return 0, err
	}
	write := func() (err error) {
		generation, err = b.commit(generation, w, transactions...)
		return err
	}
	if len(changes) > maxUrgentChanges {
		err = withLowPriority(write)
	} else {
		err = write()
	}
	if err != nil {
		return 0, err
	}

	for _, t := range w.replaced {
		reached[t] = true
	}
	return generation, nil
}

// transactions returns the messages for the collected changes. A packet keeps the rules that were current when
// it entered the table, but each lookup sees the latest elements. So a new chain would be empty for it, unless
// an earlier transaction has created that.
func (b *Balancer) transactions(w *changeWriter, recreate bool) ([][]*netlink.Message, error) {
	if !recreate {
		chains, err := w.chainMessages(b.hasChain)
		return [][]*netlink.Message{chains, w.elementMessages()}, err
	}

	table, err := b.create()
	if err != nil {
		return nil, err
	}
	chains, err := w.chainMessages(func(chain string) (bool, error) { return isShared(chain), nil })
	return [][]*netlink.Message{slices.Concat(table, chains, w.elementMessages())}, err
}

// commit applies the transactions for w's changes, and returns the new generation.
func (b *Balancer) commit(generation uint32, w *changeWriter, transactions ...[]*netlink.Message) (uint32, error) {
	b.conn.OnEcho = w.noteDeletion
	defer func() { b.conn.OnEcho = nil }()

	for _, messages := range transactions {
		if len(messages) == 0 {
			continue
		}
		err := b.conn.transactAt(generation, messages...)
		if errors.Is(err, unix.ERESTART) {
			err = datapath.ErrOtherGeneration
		}
		if err != nil {
			return 0, explainUnsupported(fmt.Errorf("failed to write the service rules in %s: %w", b.ns, err))
		}
		generation = nextGeneration(generation)
	}

	b.surplus = w.surplus
	return generation, nil
}

// HasSurplus reports whether there were surplus slots after the last Read or Write.
func (b *Balancer) HasSurplus() bool { return len(b.surplus) > 0 }

// Prune deletes the surplus slots, and reports whether a flow may have used one. It treats generations as
// Write does. The caller first waits for the packets that entered the rules before the last change.
func (b *Balancer) Prune(generation uint32) (next uint32, wasUsed bool, err error) {
	w := newChangeWriter()
	for f, s := range b.surplus {
		for i, backend := range s.backends {
			w.deleteSlot(f, s.first+i, backend)
		}
	}
	next, err = b.commit(generation, w, w.elementMessages())
	return next, len(w.replaced) > 0, err
}

// maxUrgentChanges is the most VIPs that are written at normal priority. Larger writes, such as the
// first for a new workload, take the kernel tens of milliseconds and should not delay small ones.
const maxUrgentChanges = 10

// withLowPriority runs call on a thread with low scheduling priority.
func withLowPriority(call func() error) error {
	done := make(chan error)
	go func() {
		// The thread is never unlocked, so it exits with the goroutine.
		runtime.LockOSThread()
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, 10) // best effort
		done <- call()
	}()
	return <-done
}

// create returns the messages that create the table, replacing an existing one.
func (b *Balancer) create() (all []*netlink.Message, err error) {
	exists, err := b.tableExists()
	if err != nil {
		return nil, err
	}
	if all, err = b.conn.balancerTimeoutUpdate(); err != nil {
		return nil, err
	}

	shared, err := sharedMessages(balancerVersion())
	if exists {
		all = append(all, balancerTable.message(unix.NFT_MSG_DELTABLE, 0))
	}
	return append(all, shared...), err
}

// Remove deletes the table if it exists.
func (b *Balancer) Remove() error {
	defer func() { b.surplus = nil }()
	exists, err := b.tableExists()
	if err != nil || !exists {
		return err
	}

	if _, err := b.Read(nil); err != nil { // fails if the table is not heddle's
		return err
	}
	if err := b.conn.remove(balancerTimeoutsTable); err != nil {
		return err
	}
	return ignoreNotFound(b.conn.transact(balancerTable.message(unix.NFT_MSG_DELTABLE, 0)))
}

func (b *Balancer) tableExists() (bool, error) {
	attrs, err := b.conn.lookUp(balancerTable.message(unix.NFT_MSG_GETTABLE, 0))
	return attrs != nil, explainUnsupported(err)
}

// nextGeneration returns the generation after the given one. The kernel skips 0.
func nextGeneration(generation uint32) uint32 {
	return max(generation+1, 1)
}

// Flush deletes the conntrack entries of flows to the given VIPs whose backends are neither active
// nor draining. The next UDP packet then starts a new flow, and the next TCP segment reaches a
// backend that resets the connection. Flush returns the targets of the translated flows that remain.
func (b *Balancer) Flush(current []*datapath.VIP, gone []netip.Addr) (datapath.Targets, error) {
	byAddr, removed := map[netip.Addr]*datapath.VIP{}, map[netip.Addr]bool{}
	for _, v := range current {
		for _, a := range v.Addrs {
			byAddr[a] = v
		}
	}
	for _, a := range gone {
		removed[a] = byAddr[a] == nil
	}

	remaining, severed := datapath.Targets{}, b.conn.severedIn(b.ns)
	defer severed.handOver()
	err := conntrack.Delete(b.conn.Conn, b.ns, func(f conntrack.Flow) bool {
		vip := byAddr[f.Frontend.Addr]
		isStale := removed[f.Frontend.Addr] || vip != nil && !vip.KeepsFlow(f.Frontend, f.Backend)
		if !isStale && f.IsDNAT() {
			remaining[datapath.Target{Frontend: f.Frontend, Backend: f.Backend}] = true
		}
		return isStale && !severed.takes(f)
	})
	return remaining, err
}
