package kernel

import (
	"bytes"
	"encoding/binary"
	"net"
	"net/netip"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// flowHashes records skb->hash of the large packets on a host's underlay, by packet length.
func flowHashes(t *testing.T, host string) *ebpf.Map {
	const lenOffset, hashOffset, large = 0, 68, 1000 // in struct __sk_buff
	hashes, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 64})
	must(t, err)
	t.Cleanup(func() { hashes.Close() })
	filter, err := ebpf.NewProgram(&ebpf.ProgramSpec{Type: ebpf.SocketFilter, Instructions: asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, lenOffset, asm.Word),
		asm.JLT.Imm(asm.R2, large, "done"),
		asm.StoreMem(asm.RFP, -4, asm.R2, asm.Word),
		asm.LoadMem(asm.R2, asm.R1, hashOffset, asm.Word),
		asm.StoreMem(asm.RFP, -8, asm.R2, asm.Word),
		asm.LoadMapPtr(asm.R1, hashes.FD()),
		asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, -4),
		asm.Mov.Reg(asm.R3, asm.RFP), asm.Add.Imm(asm.R3, -8),
		asm.Mov.Imm(asm.R4, 0),
		asm.FnMapUpdateElem.Call(),
		asm.Mov.Imm(asm.R0, 0).WithSymbol("done"),
		asm.Return(),
	}})
	must(t, err)
	defer filter.Close()
	mustInNetns(t, host, func() error {
		link, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		t.Cleanup(func() { unix.Close(fd) })
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ATTACH_BPF, filter.FD()); err != nil {
			return err
		}
		all := binary.NativeEndian.Uint16([]byte{0, unix.ETH_P_ALL})
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: link.Index})
	})
	return hashes
}

// GSO packets take the VXLAN device and small ones bypass it. fq_codel picks a queue by skb->hash,
// so it reorders a connection whose packets have two hashes.
func TestFastPathFlowHashIsStable(t *testing.T) {
	t.Parallel()
	l := newFastLab(t, bestStage())
	hashes := flowHashes(t, hostPath(l.a.host))
	at := netip.AddrPortFrom(l.remote.IPv4(), testPort)
	listener, err := inNetns(t, l.remote.NS.Path, func() (net.Listener, error) { return net.Listen("tcp", at.String()) })
	must(t, err)
	defer listener.Close()
	c, err := inNetns(t, l.local.NS.Path, func() (net.Conn, error) { return net.Dial("tcp", at.String()) })
	must(t, err)
	defer c.Close()
	for i, size := range []int{1100, 4000} {
		_, err := c.Write(make([]byte, size))
		must(t, err)
		seen := map[uint32]uint32{}
		waitFor(t, "the packet to be sent", func() bool {
			var length, hash uint32
			for all := hashes.Iterate(); all.Next(&length, &hash); {
				seen[length] = hash
			}
			return len(seen) > i
		})
		distinct := map[uint32]bool{}
		for _, hash := range seen {
			distinct[hash] = true
		}
		if len(distinct) != 1 {
			t.Errorf("hashes by packet length: %x", seen)
		}
	}
}

// GRO treats packets with and without an outer checksum as two flows.
func TestFastPathSendsOuterChecksums(t *testing.T) {
	t.Parallel()
	l := newFastLab(t, bestStage())
	run(t, hostPath(l.a.host), "ethtool", "-K", "eth0", "tx", "off") // so that checksums are final
	wire := capture(t, hostPath(l.b.host), "eth0")
	for _, at := range []netip.Addr{l.remote.IPv4(), l.remote.IPv6()} {
		for _, size := range []int{1, 2, 999} {
			waitFor(t, "the best stage", func() bool { return l.stageTaken(t, at, size) == bestStage() })
		}
		transfer(t, l.local, l.remote, at)
	}
	checked := 0
	for _, f := range wire() {
		if len(f) < 92 || f[12] != 0x08 || f[13] != 0 || f[23] != unix.IPPROTO_UDP || !bytes.Equal(f[26:30], vtep(0).AsSlice()) {
			continue
		}
		inner := f[73]
		if f[62] == 0x86 { // IPv6
			inner = f[70]
		}
		if f[63] == 0x06 || inner != unix.IPPROTO_TCP && inner != unix.IPPROTO_UDP { // ARP, ICMP
			continue
		}
		sum := uint32(unix.IPPROTO_UDP) + uint32(binary.BigEndian.Uint16(f[38:]))
		for b := append(f[26:], 0); len(b) > 1; b = b[2:] {
			sum += uint32(binary.BigEndian.Uint16(b))
		}
		if checked++; sum%0xffff != 0 || binary.BigEndian.Uint16(f[40:]) == 0 {
			t.Fatalf("missing or invalid outer checksum: %x", f[:92])
		}
	}
	if checked < 1000 {
		t.Errorf("only %d packets were checked", checked)
	}
}
