package socketlb

import (
	"encoding/binary"
	"errors"
	"hash/fnv"
	"net/netip"

	"github.com/cilium/ebpf"

	"github.com/heddle-net/heddle/datapath"
)

// key identifies the Nth backend of a VIP's port. The entry for port 0 marks the VIP as present in
// the network, and has backends only if the VIP forwards all ports.
type key struct {
	Bits    uint32 // prefix length, always keyBits
	Network [8]byte
	Addr    [16]byte // an IPv4 address as ::ffff:a.b.c.d
	Port    uint32
	N       uint32
}

const keyBits = 256

// slot is a backend. Slot 0 exists for every port of a VIP, even one without backends.
type slot struct {
	Addr  [16]byte
	Port  uint32
	Count uint32 // number of backends; only in slot 0
	Flows uint64 // connections, counted by the programs
}

// slots is the content of the slots map, without the Flows counters.
type slots map[key]slot

// encodePort encodes a port for the programs: network byte order, padded to four bytes.
func encodePort(p uint16) uint32 {
	return uint32(binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, p)))
}

// networkKey returns a network's ID in the maps, which is nonzero and stable across restarts.
func networkKey(network string) (n [8]byte) {
	h := fnv.New64a()
	_, _ = h.Write([]byte(network))
	binary.NativeEndian.PutUint64(n[:], h.Sum64()|1)
	return n
}

// add adds the slots of a VIP, which may be nil.
func (s slots) add(network [8]byte, v *datapath.VIP) {
	for _, a := range v.Addresses() {
		s[key{Bits: keyBits, Network: network, Addr: a.As16()}] = slot{}
	}

	for _, f := range v.Frontends() {
		if f.Proto != "tcp" {
			continue
		}
		p, _ := v.PortFor(f)
		backends := p.BackendsFor(f)
		k := key{Bits: keyBits, Network: network, Addr: f.Addr.As16(), Port: encodePort(f.Port)}
		s[k] = slot{}
		for i, b := range backends {
			k.N = uint32(i)
			s[k] = slot{Addr: b.Addr().As16(), Port: encodePort(b.Port())}
		}

		k.N = 0
		first := s[k]
		first.Count = uint32(len(backends))
		s[k] = first
	}
}

// installed returns a network's VIPs with the TCP backends that the slots have for them.
func (s slots) installed(network [8]byte, vips []*datapath.VIP) (all []*datapath.VIP) {
	for _, v := range vips {
		var ports []datapath.VIPPort
		for _, p := range v.Ports {
			if p.Proto != "tcp" {
				continue
			}
			found := datapath.VIPPort{Proto: p.Proto, Port: p.Port}
			for _, a := range v.Addrs {
				k := key{Bits: keyBits, Network: network, Addr: a.As16(), Port: encodePort(p.Port)}
				for count := s[k].Count; k.N < count; k.N++ {
					found.Backends = append(found.Backends, decodeAddrPort(s[k].Addr, s[k].Port))
				}
			}
			ports = append(ports, found)
		}
		all = append(all, datapath.NewVIP(v.Service, v.Addrs, ports))
	}
	return all
}

// writeSlots updates m from prev to next, skipping unchanged entries. A port that has backends
// both before and after has one at every moment in between.
func writeSlots(m *ebpf.Map, prev, next slots) error {
	for _, slotZero := range []bool{false, true} { // slot 0 goes last, because it holds the count
		for k, s := range next {
			old, exists := prev[k]
			unchanged := exists && old == s
			if slotZero != (k.N == 0) || unchanged {
				continue
			}
			if exists && old.Addr == s.Addr && old.Port == s.Port { // same backend: preserve its counter
				var current slot
				if m.Lookup(&k, &current) == nil {
					s.Flows = current.Flows
				}
			}
			if err := m.Put(&k, &s); err != nil {
				return err
			}
		}
	}

	for k := range prev {
		if _, kept := next[k]; !kept {
			if err := m.Delete(&k); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
				return err
			}
		}
	}
	return nil
}

// decodeAddrPort decodes an address and port from the maps.
func decodeAddrPort(a [16]byte, p uint32) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom16(a).Unmap(),
		binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, uint16(p))))
}

// decodeFrontend decodes a value of the peers map.
func decodeFrontend(value []byte) datapath.Frontend {
	a := decodeAddrPort([16]byte(value), binary.NativeEndian.Uint32(value[16:]))
	return datapath.Frontend{Addr: a.Addr(), Proto: "tcp", Port: a.Port()}
}
