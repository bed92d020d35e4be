package rtnl

import (
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	rawnl "github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/internal/testenv"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newNamespace moves the calling goroutine into a new namespace, which ends with it.
func newNamespace(t testing.TB) (*Conn, *Writer) {
	testenv.NeedNetworkNamespaces(t)
	runtime.LockOSThread()
	must(t, unix.Unshare(unix.CLONE_NEWNET))
	h, err := Open(fmt.Sprintf("/proc/self/task/%d/ns/net", unix.Gettid()), 0)
	must(t, err)
	t.Cleanup(h.Close)
	return h, NewWriter(func(datapath.NS) (*Conn, error) { return h, nil }, nil)
}

var (
	testBridge = datapath.Link{Name: "br0", Kind: datapath.Bridge, MAC: datapath.MAC{2, 5: 1}, MTU: 1450}
	testVXLAN  = datapath.Link{
		Name: "vxlan0", Kind: datapath.VXLAN, MAC: datapath.MAC{2, 5: 2}, MTU: 1450, Master: "br0",
		VXLAN: datapath.VXLANAttr{VNI: 7, Port: 4789},
	}
)

// A closed netlink.Handle falls back to the calling thread's namespace, where the link exists.
func TestClosedConnRejectsRequests(t *testing.T) {
	h, w := newNamespace(t)
	must(t, w.AddLink(testBridge))
	l, err := h.LinkByName("br0")
	must(t, err)
	h.Close()
	if err := h.DelLink(l); !errors.Is(err, unix.EBADF) {
		t.Errorf("DelLink after Close returned %v, want EBADF", err)
	}
}

// The library sends a queue length of 0 unless it is told not to.
func TestLibraryDefaultsAreNotApplied(t *testing.T) {
	_, w := newNamespace(t)
	must(t, w.AddLink(datapath.Link{
		Name: "a", Kind: datapath.Veth, MAC: datapath.MAC{2, 5: 1}, MTU: 1450,
		Peer: datapath.Peer{Name: "b", MAC: datapath.MAC{2, 5: 2}, MTU: 1450},
	}))
	for _, name := range []string{"a", "b"} {
		l, err := netlink.LinkByName(name)
		must(t, err)
		if a := l.Attrs(); a.TxQLen != 1000 || a.NumTxQueues != 1 || a.NumRxQueues != 1 {
			t.Errorf("%s has qlen %d and %d+%d queues, want 1000 and 1+1", name, a.TxQLen, a.NumTxQueues, a.NumRxQueues)
		}
	}
	must(t, w.Apply(datapath.SetAddress{Address: datapath.Address{Link: "a", Prefix: netip.MustParsePrefix("10.0.0.2/24")}}))
	addrs, err := netlink.AddrList(nil, unix.AF_INET)
	if err != nil || len(addrs) != 1 || addrs[0].Broadcast.String() != "10.0.0.255" {
		t.Errorf("got %#v, %v; want one address with its subnet's broadcast address", addrs, err)
	}
}

// Addresses uses the library's decoder and notifications use ParseAddr. If they disagreed, the
// reconciler would see changes that did not happen.
func TestAddressDecodersAgree(t *testing.T) {
	h, w := newNamespace(t)
	must(t, w.AddLink(testBridge))
	link, err := netlink.LinkByName("br0")
	must(t, err)
	for _, p := range [][3]string{
		{"10.0.0.2/24", "10.1.0.2/32", "10.2.0.0/16"},
		{"fd00::2/64", "fd01::2/128", "fd02::/48"},
	} {
		must(t, h.replaceAddress(int32(link.Attrs().Index), netip.MustParsePrefix(p[0]), protoHeddle))
		must(t, netlink.AddrAdd(link, &netlink.Addr{
			IPNet: ipNet(netip.MustParsePrefix(p[1])), Peer: ipNet(netip.MustParsePrefix(p[2])),
		}))
	}
	var want []Addr
	must(t, h.Dump(rawnl.Request(unix.RTM_GETADDR, 0, make([]byte, unix.SizeofIfAddrmsg)), func() { want = nil },
		func(b []byte) {
			a, _ := ParseAddr(b)
			want = append(want, a)
		}))
	if got, err := h.Addresses(); err != nil || len(got) != 4 || !slices.Equal(got, want) {
		t.Errorf("got %+v, %v; want the 4 addresses %+v", got, err, want)
	}
}

func TestErrorsIncludeExtendedAck(t *testing.T) {
	_, w := newNamespace(t)
	l := testVXLAN
	l.Master, l.VXLAN.VNI = "", 1<<24
	if err := w.AddLink(l); !errors.Is(err, unix.ERANGE) || !strings.Contains(err.Error(), "VXLAN ID") {
		t.Errorf("got %v, want ERANGE with the kernel's message", err)
	}
}

// BenchmarkEntries writes the FDB and neighbor entries of 10,000 remote endpoints, in batches and
// one by one through the library. It reports the CPU time of the process.
func BenchmarkEntries(b *testing.B) {
	var ops []datapath.Op
	for i := range 10000 {
		mac, ip := datapath.MAC{2, 1, 4: byte(i >> 8), byte(i)}, netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)})
		ops = append(ops,
			datapath.SetFDB{FDBEntry: datapath.FDBEntry{Link: "vxlan0", MAC: mac, VTEP: netip.MustParseAddr("192.0.2.1")}},
			datapath.SetNeighbor{Neighbor: datapath.Neighbor{Link: "br0", IP: ip, MAC: mac}})
	}
	cpu := func() time.Duration {
		var u unix.Rusage
		must(b, unix.Getrusage(unix.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	for _, mode := range []string{"batched", "single"} {
		b.Run(mode, func(b *testing.B) {
			var total time.Duration
			for range b.N {
				h, w := newNamespace(b)
				must(b, errors.Join(w.AddLink(testBridge), w.AddLink(testVXLAN), h.setUp("br0"), h.setUp("vxlan0")))
				start := cpu()
				if mode == "batched" {
					must(b, errors.Join(w.ApplyEntries(ops, w.Apply)...))
				} else {
					for _, op := range ops {
						if err := w.Apply(op); err != nil {
							b.Fatal(err)
						}
					}
				}
				total += cpu() - start
				must(b, errors.Join(h.delLinkNamed("vxlan0"), h.delLinkNamed("br0")))
			}
			b.ReportMetric(total.Seconds()*1000/float64(b.N), "cpu-ms/op")
		})
	}
}
