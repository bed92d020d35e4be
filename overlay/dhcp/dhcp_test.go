//go:build linux

package dhcp

import (
	"encoding/hex"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv6"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/sockfilter"
)

var update = flag.Bool("update", false, "write testdata/answers.txt")

var testNIC = NICConfig{
	Tap: "tap0", Hostname: "vm1", MAC: datapath.MAC{2, 5: 9}, GatewayMAC: datapath.MAC{2, 5: 1}, MTU: 1450,
	Search: []string{"heddle.internal", "example.org"},
	V4:     Family{netip.MustParsePrefix("10.0.0.9/24"), netip.MustParseAddr("10.0.0.1"), true},
	V6:     Family{netip.MustParsePrefix("fd00::9/64"), netip.MustParseAddr("fd00::1"), true},
}

// guest builds frames from the guest to the gateway.
var guest = NICConfig{MAC: testNIC.GatewayMAC, GatewayMAC: testNIC.MAC}

func request4(kind dhcpv4.MessageType, mods ...dhcpv4.Modifier) []byte {
	q, _ := dhcpv4.New(append(mods, dhcpv4.WithMessageType(kind), dhcpv4.WithHwAddr(testNIC.MAC[:]), dhcpv4.WithTransactionID([4]byte{7}))...)
	return guest.datagram(netip.MustParseAddrPort("0.0.0.0:68"), netip.MustParseAddrPort("255.255.255.255:67"), q.ToBytes())
}

func request6(kind dhcpv6.MessageType, addr string, mods ...dhcpv6.Modifier) []byte {
	q, _ := dhcpv6.NewMessage(append(mods, dhcpv6.WithIANA(dhcpv6.OptIAAddress{IPv6Addr: net.ParseIP(addr)}),
		dhcpv6.WithClientID(&dhcpv6.DUIDLL{HWType: 1, LinkLayerAddr: testNIC.MAC[:]}))...)
	q.MessageType, q.TransactionID = kind, [3]byte{7}
	return guest.datagram(netip.MustParseAddrPort("[fe80::9]:546"), netip.MustParseAddrPort("[ff02::1:2]:547"), q.ToBytes())
}

func toServer(mac datapath.MAC) dhcpv6.Modifier {
	return dhcpv6.WithServerID(&dhcpv6.DUIDLL{HWType: 1, LinkLayerAddr: mac[:]})
}

var requests = []struct {
	name  string
	frame []byte
}{
	{"discover", request4(dhcpv4.MessageTypeDiscover)},
	{"renew", request4(dhcpv4.MessageTypeRequest, dhcpv4.WithClientIP(net.IP{10, 0, 0, 9}))},
	{"request of another's address", request4(dhcpv4.MessageTypeRequest, dhcpv4.WithOption(dhcpv4.OptRequestedIPAddress(net.IP{10, 0, 0, 8})))},
	{"inform", request4(dhcpv4.MessageTypeInform)},
	{"release", request4(dhcpv4.MessageTypeRelease)},
	{"solicit", request6(dhcpv6.MessageTypeSolicit, "::")},
	{"rapid solicit", request6(dhcpv6.MessageTypeSolicit, "::", dhcpv6.WithRapidCommit)},
	{"renew of another's address", request6(dhcpv6.MessageTypeRenew, "fd00::8", toServer(testNIC.GatewayMAC))},
	{"confirm", request6(dhcpv6.MessageTypeConfirm, "fd00::9")},
	{"confirm of another's address", request6(dhcpv6.MessageTypeConfirm, "fd00::8")},
	{"solicit with a prefix", request6(dhcpv6.MessageTypeSolicit, "::", dhcpv6.WithIAPD([4]byte{3: 1}))},
	{"solicit with a server identifier", request6(dhcpv6.MessageTypeSolicit, "::", toServer(testNIC.GatewayMAC))},
	{"request without a server identifier", request6(dhcpv6.MessageTypeRequest, "fd00::9")},
	{"request to another server", request6(dhcpv6.MessageTypeRequest, "fd00::9", toServer(datapath.MAC{2, 5: 2}))},
	{"information request with an address", request6(dhcpv6.MessageTypeInformationRequest, "fd00::9")},
	{"a server's advertise", request6(dhcpv6.MessageTypeAdvertise, "::")},
	{"router solicitation", guest.frame(testNIC.MAC.LinkLocal(), netip.IPv6LinkLocalAllRouters(), unix.IPPROTO_ICMPV6, 2, []byte{routerSolicitation, 7: 0})},
}

func TestAnswers(t *testing.T) {
	var got strings.Builder
	for _, q := range requests {
		frame := testNIC.answer(q.frame)
		text := hex.Dump(frame)
		p, _ := parse(frame)
		if r, err := dhcpv4.FromBytes(p.body); err == nil && p.port == clientPort4 {
			text = r.Summary()
		} else if r, err := dhcpv6.FromBytes(p.body); err == nil && p.port == clientPort6 {
			text = r.Summary()
		}
		fmt.Fprintf(&got, "# %s\n%s\n", q.name, text)

		other, noAddress := testNIC, testNIC
		other.MAC[5]++
		noAddress.V4, noAddress.V6 = Family{}, Family{}
		if other.answer(q.frame) != nil || noAddress.answer(q.frame) != nil {
			t.Errorf("%s was answered for another MAC, or for a NIC without an address", q.name)
		}
	}
	const golden = "testdata/answers.txt"
	if *update {
		if err := os.WriteFile(golden, []byte(got.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if diff := cmp.Diff(string(want), got.String()); err != nil || diff != "" {
		t.Errorf("replies differ from %s (-update rewrites it): %v\n%s", golden, err, diff)
	}
}

// The filter accepts every request, and none of a guest's other traffic.
func TestRequestFilter(t *testing.T) {
	vm, err := bpf.NewVM(requestFilter())
	if err != nil {
		t.Fatal(err)
	}
	check := func(name string, frame []byte, want int) {
		if got, err := vm.Run(frame); got != want || err != nil {
			t.Errorf("%s: accepted %d bytes, %v; want %d", name, got, err, want)
		}
	}
	for _, q := range requests {
		check(q.name, q.frame, maxFrame)
	}
	v4, v6 := testNIC.V4.Gateway, testNIC.V6.Gateway
	check("the DHCPv6 port over IPv4", guest.datagram(netip.AddrPortFrom(v4, 68), netip.AddrPortFrom(v4, 547), nil), 0)
	check("the DHCP port over IPv6", guest.datagram(netip.AddrPortFrom(v6, 546), netip.AddrPortFrom(v6, 67), nil), 0)
	check("TCP to the DHCP port", guest.frame(v4, v4, unix.IPPROTO_TCP, 16, []byte{3: serverPort4, 19: 0}), 0)
	check("a router advertisement", testNIC.advertisement(), 0)
}

// No request gets a guest any address but its own.
func FuzzAnswer(f *testing.F) {
	for _, q := range requests {
		f.Add(q.frame)
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		switch p, _ := parse(testNIC.answer(frame[:min(len(frame), maxFrame)])); p.port {
		case clientPort4:
			r, err := dhcpv4.FromBytes(p.body)
			if err != nil || !r.YourIPAddr.IsUnspecified() && r.YourIPAddr.String() != "10.0.0.9" {
				t.Fatal(r, err)
			}
		case clientPort6:
			r, err := dhcpv6.MessageFromBytes(p.body)
			if err != nil {
				t.Fatal(err)
			}
			for _, ia := range r.Options.IANA() {
				for _, a := range ia.Options.Addresses() {
					if a.ValidLifetime > 0 && a.IPv6Addr.String() != "fd00::9" {
						t.Fatal(r)
					}
				}
			}
		}
	})
}

// fakeTaps implements Taps with a fixed socket.
type fakeTaps struct{ *os.File }

func (o fakeTaps) ListenAtTap(string, datapath.Owner, sockfilter.Program) (*os.File, error) {
	return o.File, nil
}

func TestRepliesAreRateLimited(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		t.Fatal(err)
	}
	s, vm := NewServer(fakeTaps{os.NewFile(uintptr(fds[0]), "tap")}), os.NewFile(uintptr(fds[1]), "machine")
	defer vm.Close()
	defer s.Close()
	c := testNIC
	c.V6 = Family{} // disables unsolicited router advertisements
	if err := s.Reconcile(map[datapath.Owner]*NICConfig{"e": &c}); err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	_ = vm.SetDeadline(start.Add(time.Minute))
	for range 21 {
		_, _ = vm.Write(requests[0].frame)
		if _, err := vm.Read(make([]byte, maxFrame)); err != nil {
			t.Fatal(err)
		}
	}
	if took := time.Since(start); took < 100*time.Millisecond {
		t.Errorf("21 requests were answered in %s, want at most 200 per second", took)
	}
}
