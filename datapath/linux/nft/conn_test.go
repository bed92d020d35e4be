package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// newTables returns a new network namespace, and Tables for which it is the host's.
func newTables(t *testing.T) (*Tables, *os.File) {
	testenv.NeedRoot(t)
	var ns *os.File
	mustDo(t, netns.Temporary(func() (err error) {
		ns, err = netns.Open("/proc/thread-self/ns/net", 0)
		return err
	}))
	t.Cleanup(func() { ns.Close() })
	tables := NewTables(netns.Resolver{Host: fmt.Sprint("/proc/self/fd/", ns.Fd())})
	t.Cleanup(tables.Close)
	return tables, ns
}

// A node with many namespaces has descriptors that do not fit in an fd_set.
func TestDescriptorsAbove1024(t *testing.T) {
	tables, _ := newTables(t)
	const fdSetSize = 1024
	for {
		f, err := os.Open(os.DevNull)
		mustDo(t, err)
		t.Cleanup(func() { f.Close() })
		if f.Fd() > fdSetSize {
			break
		}
	}
	mustDo(t, tables.DelEgress())
	if fd := tables.host.FD(); fd <= fdSetSize {
		t.Errorf("the connection has descriptor %d, so the test is ineffective", fd)
	}
}

// The transaction exceeds the default send buffer, and the dump takes several datagrams.
func TestLargeTransaction(t *testing.T) {
	n := newTestNamespace(t)
	f := datapath.Allowlist{Port: 4789, MinVNI: 1 << 23}
	for i := range uint32(20_000) {
		f.Allowed = append(f.Allowed, datapath.Allow{Source: netip.MustParseAddr("192.0.2.1"), VNI: f.MinVNI + i})
	}
	n.set(f)

	got, err := n.readTable(allowlistTable)
	if err != nil || len(got.groups) != len(f.Allowed) {
		t.Errorf("read %d entries, %v; want %d", len(got.groups), err, len(f.Allowed))
	}
}

func TestTransactionsReportKernelErrors(t *testing.T) {
	n, id := newTestNamespace(t), inet("t")
	create := id.message(unix.NFT_MSG_NEWTABLE, unix.NLM_F_CREATE)
	if err := n.transact(id.message(unix.NFT_MSG_DELTABLE, 0), create); !errors.Is(err, unix.ENOENT) {
		t.Errorf("failure before the last message: got %v, want ENOENT", err)
	}
	if err := n.transactAt(77, create); !errors.Is(err, unix.ERESTART) {
		t.Errorf("stale generation: got %v, want ERESTART", err)
	}
	if got, err := n.readTable(id); err != nil || got.exists {
		t.Errorf("a failed transaction created the table: %v", err)
	}
}
