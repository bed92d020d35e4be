package socketlb

import (
	"encoding/binary"
	"errors"
	"hash/fnv"
	"net/netip"

	"github.com/cilium/ebpf"

	"github.com/heddle-net/heddle/datapath"
)

// key is of the Nth backend of a VIP's port. Port 0 says that a network has the VIP,
// whatever its ports; it has backends if the VIP forwards all ports.
type key struct {
	Bits    uint32 // that count: all
	Network [8]byte
	Addr    [16]byte // an IPv4 address as ::ffff:a.b.c.d
	Port    uint32
	N       uint32
}

const keyBits = 256

// slot is a backend. That with N 0 is there for each port of a VIP, also without backends.
type slot struct {
	Addr  [16]byte
	Port  uint32
	Count uint32 // of all backends, where N is 0
	Flows uint64 // connections that went there; the programs count
}

// slots are what the map of them holds, but for the Flows.
type slots map[key]slot

// port is one as the programs are given it: in the network's byte order, and four bytes long.
func port(p uint16) uint32 {
	return uint32(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, p)))
}

// number is a network's in the maps, the same after each start, and never 0.
func number(network string) (n [8]byte) {
	h := fnv.New64a()
	_, _ = h.Write([]byte(network))
	binary.NativeEndian.PutUint64(n[:], h.Sum64()|1)
	return n
}

// add puts a VIP of a network there, unless it is nil.
func (s slots) add(network [8]byte, v *datapath.VIP) {
	for _, a := range v.Addresses() {
		s[key{Bits: keyBits, Network: network, Addr: a.As16()}] = slot{}
	}
	for _, f := range v.Fronts() {
		if f.Proto != "tcp" {
			continue
		}
		p, _ := v.At(f)
		backends := p.Behind(f)
		k := key{Bits: keyBits, Network: network, Addr: f.Addr.As16(), Port: port(f.Port)}
		s[k] = slot{}
		for i, b := range backends {
			k.N = uint32(i)
			s[k] = slot{Addr: b.Addr().As16(), Port: port(b.Port())}
		}
		k.N = 0
		first := s[k]
		first.Count = uint32(len(backends))
		s[k] = first
	}
}

// write makes of a map that holds was one that holds now. What is the same in both is left alone.
// The programs find a backend at any moment, where there was and is one.
func write(m *ebpf.Map, was, now slots) error {
	for _, first := range []bool{false, true} { // which says how many there are
		for k, s := range now {
			old, there := was[k]
			if first != (k.N == 0) || there && old == s {
				continue
			}
			if there && old.Addr == s.Addr && old.Port == s.Port { // it goes on counting
				var is slot
				if m.Lookup(&k, &is) == nil {
					s.Flows = is.Flows
				}
			}
			if err := m.Put(&k, &s); err != nil {
				return err
			}
		}
	}
	for k := range was {
		if _, stays := now[k]; !stays {
			if err := m.Delete(&k); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
				return err
			}
		}
	}
	return nil
}

// address is one as it is in the maps.
func address(a [16]byte, p uint32) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16(a).Unmap(),
		binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, uint16(p))))
}

// frontOf is a VIP with a port, as peers has it.
func frontOf(value []byte) datapath.Front {
	a := address([16]byte(value), binary.NativeEndian.Uint32(value[16:]))
	return datapath.Front{Addr: a.Addr(), Proto: "tcp", Port: a.Port()}
}
