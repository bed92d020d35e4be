package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/conntrack"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Balancer is an open namespace, in which the rules of a balancer are read and changed. It keeps
// the namespace alive until it is closed. It is for one goroutine.
type Balancer struct {
	c     *Conn
	ns    datapath.NS
	file  *os.File
	inode uint64
}

// OpenBalancer opens a namespace for its balancer.
func (t *Tables) OpenBalancer(ns datapath.NS) (*Balancer, error) {
	f, err := t.places.Open(ns)
	if err != nil {
		return nil, err
	}
	b := &Balancer{ns: ns, file: f}
	if b.inode, err = netns.InodeOf(f); err == nil {
		b.c, err = t.Open(f)
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	// A transaction is one datagram.
	_ = unix.SetsockoptInt(b.c.FD(), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, transactionMost)
	return b, nil
}

const transactionMost = 8 << 20 // bytes

// Namespace is the open namespace.
func (b *Balancer) Namespace() *os.File { return b.file }

// Inode is the namespace's.
func (b *Balancer) Inode() uint64 { return b.inode }

// Close lets go of the namespace. Some 20 ms after a change it costs nothing, sooner it waits so
// long for the kernel.
func (b *Balancer) Close() {
	b.c.Close()
	b.file.Close()
}

// Generation names the state of all rules in the namespace.
func (b *Balancer) Generation() (uint32, error) { return b.c.generation() }

// Read is what is there, compared with what is wanted. It changes nothing. A table of that name
// which is not heddle's is an error.
func (b *Balancer) Read(want []*datapath.VIP) (datapath.Standing, error) {
	for range 10 {
		s := datapath.Standing{}
		var err error
		if s.Generation, err = b.c.generation(); err != nil {
			return s, err
		}
		t, err := b.c.readBalancer()
		if err != nil {
			return s, fmt.Errorf("read the rules of services in %s: %w", b.ns, err)
		}
		if now, err := b.c.generation(); err != nil || now != s.Generation {
			continue
		}
		if t.foreign() {
			return s, datapath.Errorf(datapath.Foreign,
				"nftables table `inet %s` in %s is not heddle's; rename it, or remove it with `nft delete table inet %s`", balancerTable, b.ns, balancerTable)
		}
		t.compare(want, &s)
		return s, nil
	}
	return datapath.Standing{},
		fmt.Errorf("read the rules of services in %s: others change rules there all the time", b.ns)
}

// Write does changes in one transaction, and answers the generation that it makes. It does nothing
// when the rules of the namespace are not of the generation given. With anew it makes the table
// first, in place of one that is there.
func (b *Balancer) Write(
	generation uint32, anew bool, changes []datapath.VIPChange,
) (uint32, error) {
	w := newFrontWriter()
	for _, c := range changes {
		w.change(c)
	}
	var all []*netlink.Message
	known := b.hasChain
	if anew {
		var err error
		if all, err = b.create(); err != nil {
			return 0, err
		}
		known = func(chain string) (bool, error) { return isShared(chain), nil }
	}
	more, err := w.messages(known)
	if err != nil {
		return 0, err
	}
	if all = append(all, more...); len(all) == 0 {
		return generation, nil
	}
	write := func() error { return b.c.transactAt(generation, all...) }
	if len(changes) > few {
		err = withLowPriority(write)
	} else {
		err = write()
	}
	if errors.Is(err, unix.ERESTART) {
		return 0, fmt.Errorf("write the rules of services in %s: %w", b.ns,
			datapath.ErrOtherGeneration)
	} else if err != nil {
		return 0, explainNFT(fmt.Errorf("write the rules of services in %s: %w", b.ns, err))
	}
	return after(generation), nil
}

// few VIPs are changed at once, and many where a workload has just come. That takes the kernel tens
// of milliseconds, in which others' changes come first.
const few = 10

// withLowPriority makes a call of the kernel with low priority.
func withLowPriority(call func() error) error {
	done := make(chan error)
	go func() {
		// for good: the thread ends with the goroutine
		runtime.LockOSThread()
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, 10) // without it others wait longer
		done <- call()
	}()
	return <-done
}

// create are the messages that make the table, in place of one that is there.
func (b *Balancer) create() (all []*netlink.Message, err error) {
	there, err := b.there()
	if err != nil {
		return nil, err
	}
	shared, err := sharedMessages()
	if there {
		all = append(all, inet(unix.NFT_MSG_DELTABLE, 0))
	}
	return append(all, shared...), err
}

// Remove takes the table away, if it is there.
func (b *Balancer) Remove() error {
	there, err := b.there()
	if err != nil || !there {
		return err
	}
	if _, err := b.Read(nil); err != nil { // a stranger's
		return err
	}
	return absent(b.c.transact(inet(unix.NFT_MSG_DELTABLE, 0)))
}

func (b *Balancer) there() (bool, error) {
	err := b.c.Get(inet(unix.NFT_MSG_GETTABLE, 0), func([]byte) {})
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	return err == nil, explainNFT(err)
}

// after is the generation that follows.
func after(generation uint32) uint32 {
	if generation++; generation == 0 {
		generation = 1
	}
	return generation
}

// Flush ends the flows to the VIPs given whose backends are neither used nor kept. Then the next
// packet of UDP begins a new one, and TCP's meets a backend that knows nothing of it and refuses
// it.
func (b *Balancer) Flush(now []*datapath.VIP, gone []netip.Addr) error {
	at, without := map[netip.Addr]*datapath.VIP{}, map[netip.Addr]bool{}
	for _, v := range now {
		for _, a := range v.Addrs {
			at[a] = v
		}
	}
	for _, a := range gone {
		without[a] = at[a] == nil
	}
	return conntrack.End(b.c.Conn, b.ns, func(f conntrack.Flow) bool {
		if at[f.Front.Addr] == nil && !without[f.Front.Addr] {
			return false
		}
		return !at[f.Front.Addr].Keeps(f.Front, f.Backend)
	})
}
