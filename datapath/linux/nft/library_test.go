package nft

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"testing"

	"github.com/google/nftables"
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

// The library's own socket panics if its descriptor does not fit in an fd_set.
func TestDescriptorsAbove1024(t *testing.T) {
	tables, ns := newTables(t)
	const fdSetSize = 1024
	for {
		f, err := os.Open(os.DevNull)
		mustDo(t, err)
		t.Cleanup(func() { f.Close() })
		if f.Fd() > fdSetSize {
			break
		}
	}
	mustDo(t, tables.DelFilter(nil))
	if fd := tables.host.FD(); fd <= fdSetSize {
		t.Errorf("the connection has descriptor %d, so the test is ineffective", fd)
	}
	n := datapath.Namespace{Name: "one", Owner: "o", Uplink: "up0"}
	for _, in := range []*os.File{ns, nil} {
		mustDo(t, tables.SetNamespaceRules(in, n))
		if ok, err := tables.AreNamespaceRulesCurrent(in, n); !ok || err != nil {
			t.Errorf("rules are current: %v, %v; want true", ok, err)
		}
	}
}

// The transaction exceeds the default send buffer, and the dump takes several datagrams.
func TestLargeTransaction(t *testing.T) {
	tables, _ := newTables(t)
	f := datapath.Filter{Port: 4789, MinVNI: 1 << 23}
	for i := range uint32(20_000) {
		f.Allowed = append(f.Allowed, datapath.Allow{Source: netip.MustParseAddr("192.0.2.1"), VNI: f.MinVNI + i})
	}
	mustDo(t, tables.SetFilter(nil, f))
	got, _, err := tables.Filter(nil)
	if err != nil || got.Port != f.Port || len(got.Allowed) != len(f.Allowed) {
		t.Errorf("read port %d and %d entries, %v; want %d and %d", got.Port, len(got.Allowed), err, f.Port, len(f.Allowed))
	}
}

func TestLibraryGetsKernelErrors(t *testing.T) {
	tables, _ := newTables(t)
	table := &nftables.Table{Name: "t", Family: nftables.TableFamilyINet}
	for _, tt := range []struct {
		name string
		fn   func(*nftables.Conn) error
		want error
	}{
		{"failure before the last message", func(c *nftables.Conn) error {
			c.DelTable(table)
			c.AddTable(table)
			return c.Flush()
		}, unix.ENOENT},
		{"stale generation", func(c *nftables.Conn) error {
			c.AddTable(table)
			return c.FlushWithGenID(77)
		}, unix.ERESTART},
		{"read of the table that neither created", func(c *nftables.Conn) error {
			_, err := c.ListTableOfFamily(table.Name, table.Family)
			return err
		}, unix.ENOENT},
	} {
		if err := tables.In(nil, tt.fn); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, err, tt.want)
		}
	}
}
