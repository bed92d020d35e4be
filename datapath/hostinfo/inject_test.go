package hostinfo

import (
	"errors"
	"net/netip"
	"slices"
	"syscall"
	"testing"

	"github.com/heddle-net/heddle/datapath/arp"
)

func injectedProbes() (all []Probe) {
	for _, ends := range [][2]string{{"10.0.0.2", "10.0.0.9"}, {"fd00::2", "fd00::9"}} {
		for _, proto := range []string{"icmp", "tcp", "udp"} {
			all = append(all, Probe{From: netip.MustParseAddr(ends[0]), To: netip.MustParseAddr(ends[1]), Proto: proto, Mark: 50000})
		}
	}
	return all
}

func TestInjectedProbesAreValid(t *testing.T) {
	for _, p := range injectedProbes() {
		ip, l := p.frame(Injection{}, 80)[ethernetSize:], p.family()
		if i, reply := findProbe(ip, []Probe{p}); i != 0 || reply {
			t.Errorf("%+v: a capture does not recognize %x", p, ip)
		}
		sum := arp.TransportChecksum(p.From, p.To, p.protocol(), ip[l.headerSize:])
		if p.To.Is4() && p.Proto == "icmp" {
			sum = arp.Checksum(ip[l.headerSize:])
		}
		if sum != 0 || p.To.Is4() && arp.Checksum(ip[:l.headerSize]) != 0 {
			t.Errorf("%+v: wrong checksum in %x", p, ip)
		}
	}
}

func TestOutcomeOfInjectedProbes(t *testing.T) {
	for _, p := range injectedProbes() {
		l := p.family()
		sent := p.frame(Injection{}, 80)[ethernetSize:]
		back := Probe{From: p.To, To: p.From, Proto: p.Proto, Mark: 80}
		if p.Proto == "icmp" {
			back.Mark = p.Mark
		}
		reply := func(flags byte) []byte {
			ip := back.frame(Injection{}, p.Mark)[ethernetSize:]
			switch p.Proto {
			case "icmp":
				ip[l.headerSize] = l.echoReply
			case "tcp":
				ip[l.headerSize+13] = flags
			}
			return ip
		}
		unreachable := func(quoted []byte) []byte {
			proto, typ, code := l.icmp, l.unreachableType, l.unreachableCode
			ip := slices.Concat(reply(0)[:l.headerSize], []byte{typ, code, 0, 0, 0, 0, 0, 0}, quoted)
			ip[l.protocolAt] = proto
			return ip
		}
		check := func(name string, ip []byte, wantReply bool, wantErr error) {
			if wantReply && runFilter(t, replyFilter(p), append(make([]byte, ethernetSize), ip...)) == nil {
				t.Errorf("%+v: the filter drops %s", p, name)
			}
			if got, err := p.outcome(ip); got != wantReply || !errors.Is(err, wantErr) {
				t.Errorf("%+v, %s: got %v, %v; want %v, %v", p, name, got, err, wantReply, wantErr)
			}
		}
		other := p
		other.Mark++
		check("the probe itself", sent, false, nil)
		check("a reply", reply(tcpSYN|tcpACK), true, nil)
		check("port unreachable", unreachable(sent), true, syscall.ECONNREFUSED)
		check("an error for another packet", unreachable(other.frame(Injection{}, 80)[ethernetSize:]), false, nil)
		if p.Proto == "tcp" {
			check("a reset", reply(tcpRST|tcpACK), true, syscall.ECONNREFUSED)
			check("a segment of one of the guest's connections", reply(tcpACK), false, nil)
		}
	}
}

func FuzzProbeOutcome(f *testing.F) {
	for _, p := range injectedProbes() {
		f.Add(p.frame(Injection{}, p.Mark)[ethernetSize:])
	}
	f.Fuzz(func(t *testing.T, ip []byte) {
		for _, p := range injectedProbes() {
			if isReply, err := p.outcome(ip); !isReply && err != nil {
				t.Errorf("%+v: %v without a reply", p, err)
			}
		}
	})
}
