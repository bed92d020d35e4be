package nflog

import (
	"encoding/hex"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netlink"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

const (
	addrs4 = "0a000001 0a000002"
	addrs6 = "fd000000000000000000000000000001 fd000000000000000000000000000002"
	tcp    = "c000 1538 00000000 00000000 50"
)

var packets = []struct {
	name, hex string
	want      *Packet // without addresses; nil if the packet is rejected
}{
	{"SYN", "45000028 00004000 4006 0000" + addrs4 + tcp + "02", &Packet{Proto: 6, SrcPort: 49152, DstPort: 5432, Opens: true}},
	{"SYN-ACK", "45000028 00004000 4006 0000" + addrs4 + tcp + "12", &Packet{Proto: 6, SrcPort: 49152, DstPort: 5432, Answers: true}},
	{"ACK after IP options", "46000028 00000000 4006 0000" + addrs4 + "01010101" + tcp + "10", &Packet{Proto: 6, SrcPort: 49152, DstPort: 5432}},
	{"first fragment", "45000028 00002000 4011 0000" + addrs4 + "0001 0035", &Packet{Proto: 17, SrcPort: 1, DstPort: 53}},
	{"later fragment", "45000028 000000b9 4011 0000" + addrs4 + "0001 0035", nil},
	{"truncated ports", "45000028 00000000 4011 0000" + addrs4 + "0001 00", nil},
	{"header length beyond the packet", "4f000028 00000000 4011 0000" + addrs4 + "0001 0035", nil},
	{"echo request", "45000028 00000000 4001 0000" + addrs4 + "08", &Packet{Proto: 1, Opens: true}},
	{"SCTP INIT", "45000028 00000000 4084 0000" + addrs4 + "0001 0002 00000000 00000000 01", &Packet{Proto: 132, SrcPort: 1, DstPort: 2, Opens: true}},
	{"GRE", "45000028 00000000 402f 0000" + addrs4, &Packet{Proto: 47}},
	{"IPv6 extension headers", "60000000 0020 00 40" + addrs6 + "2c00000000000000 1100000100000000 0001 0035", &Packet{Proto: 17, SrcPort: 1, DstPort: 53}},
	{"IPv6 later fragment", "60000000 0020 2c 40" + addrs6 + "110005a800000000 0001 0035", nil},
	{"IPv6 truncated extension header", "60000000 0020 3c 40" + addrs6 + "11ff000000000000", nil},
	{"IPv6 echo reply", "60000000 0020 3a 40" + addrs6 + "81", &Packet{Proto: 58, Answers: true}},
	{"ARP", "0001080006040001 020000000001 0a000001 000000000000 0a000002", nil},
}

// message returns the body of the kernel's message for a packet.
func message(t testing.TB, packet string) []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(packet, " ", ""))
	if err != nil {
		t.Fatal(err)
	}
	return netlink.Request(msgPacket, 0, netlink.Netfilter(unix.AF_BRIDGE, 1)).Str(attrPrefix, "deny").
		Bytes(attrHWHeader, []byte{2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1, 8, 0}).BE32(attrSequence, 7).
		Bytes(attrPayload, b).AppendTo(nil, 0, 0)[unix.SizeofNlMsghdr:]
}

func TestParse(t *testing.T) {
	for _, c := range packets {
		got, sequence, ok := parse(message(t, c.hex))
		if ok != (c.want != nil) || sequence != 7 {
			t.Errorf("%s: got ok = %v, sequence %d", c.name, ok, sequence)
			continue
		}
		if !ok {
			continue
		}
		want := *c.want
		want.Prefix, want.SrcMAC, want.DstMAC = "deny", datapath.MAC{2, 0, 0, 0, 0, 1}, datapath.MAC{2, 0, 0, 0, 0, 2}
		if want.Src = netip.MustParseAddr("10.0.0.1"); c.hex[0] == '6' {
			want.Src = netip.MustParseAddr("fd00::1")
		}
		if want.Dst = want.Src.Next(); got != want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, c := range packets {
		f.Add(message(f, c.hex))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		p, _, ok := parse(b)
		if ok && (!p.Src.IsValid() || p.Src.BitLen() != p.Dst.BitLen() || p.Opens && p.Answers) {
			t.Errorf("inconsistent packet %+v", p)
		}
	})
}

// Every packet that a rule logs is either delivered or counted, even if the socket overflows.
func TestReadCountsLostPackets(t *testing.T) {
	testenv.NeedRoot(t)
	testenv.NeedTools(t, "ip", "nft")
	var ns *os.File
	var socket int
	if err := netns.Temporary(func() (err error) {
		const rule = `table inet t { chain c { type filter hook output priority 0; udp dport { 7, 9 } log prefix "seen" group 5; }; }`
		for _, args := range [][]string{{"ip", "link", "set", "lo", "up"}, {"nft", rule}} {
			if err := exec.Command(args[0], args[1:]...).Run(); err != nil {
				return err
			}
		}
		if socket, err = unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err != nil {
			return err
		}
		ns, err = os.Open("/proc/thread-self/ns/net")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	defer unix.Close(socket)
	r, err := Listen(ns, 5)
	if err != nil {
		t.Fatal(err)
	}
	if second, err := Listen(ns, 5); err == nil {
		second.Close()
		t.Error("two readers are bound to the same group")
	}
	send := func(port int) {
		if err := unix.Sendto(socket, nil, 0, &unix.SockaddrInet4{Port: port, Addr: [4]byte{127, 0, 0, 1}}); err != nil {
			t.Error(err)
		}
	}
	const burst = 40_000 // more than the socket holds
	for range burst {
		send(9)
	}
	var delivered, lost uint64
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.Read(func(p Packet) {
			switch {
			case p.DstPort == 7:
				r.Close()
			case p.Prefix == "seen" && p.Proto == unix.IPPROTO_UDP && p.Dst.IsLoopback():
				delivered++
			}
		}, func(n uint64) { lost += n })
	}()
	defer time.AfterFunc(testenv.Timeout, r.Close).Stop()
	// The end marker is lost too until the reader has caught up.
	for markers := uint64(1); ; markers++ {
		send(7)
		select {
		case <-time.After(50 * time.Millisecond):
			continue
		case <-done:
		}
		if sum := delivered + lost; delivered == 0 || lost == 0 || sum < burst || sum >= burst+markers {
			t.Errorf("%d packets delivered and %d lost, want %d in total and some of each", delivered, lost, burst)
		}
		return
	}
}
