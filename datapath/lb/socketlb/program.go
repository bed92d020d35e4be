package socketlb

import (
	"encoding/binary"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"
)

// Offsets in the context of the programs, struct bpf_sock_addr of linux/bpf.h: the address and port
// that the caller gave, and that are used, or shown, afterwards.
const (
	ctxIP4      = 4
	ctxIP6      = 8
	ctxPort     = 24
	ctxProtocol = 36
	ctxSocket   = 64
)

// Offsets in key and slot.
const (
	keyNetwork, keyAddr, keyPort, keyN       = 4, 12, 28, 32
	slotAddr, slotPort, slotCount, slotFlows = 0, 16, 20, 24
)

// The stack, below the frame pointer.
const (
	stackCookie = -12
	stackKey    = -52
)

// ipv4 begins IPv4 addresses among those of IPv6, as a word of this host's byte order.
var ipv4 = int64(int32(binary.NativeEndian.Uint32([]byte{0, 0, 0xff, 0xff})))

// connect is called with the address that a socket is to connect to, before anything is
// done with it. As C:
//
//	if (ctx->protocol != IPPROTO_TCP || !(network = lookup(spaces, netns_cookie(ctx)))) return 1;
//	for (i = 0; i < mostNetworks && *network; i++, network++) {
//		if (!lookup(slots, {*network, 0, address, 0})) continue;
//		slot = lookup(slots, {*network, port, address, 0});
//		if (!slot) slot = lookup(slots, {*network, 0, address, 0}); // all other ports
//		if (!slot || !slot->count) { set_retval(-ECONNREFUSED); return 0; }
//		other = lookup(slots, {*network, the port found, address, random() % slot->count});
//		if (other) slot = other;
//		slot->flows++;
//		if ((peer = storage(socket))) *peer = {address, port};
//		address = slot->address;
//		if (slot->port) port = slot->port;
//		return 1;
//	}
//	forget(socket);
//	return 1;
//
// It is one thing because it is one program, whose jumps go from end to end.
func connect(six bool, t *tables) (is asm.Instructions) {
	do := func(more ...asm.Instruction) { is = append(is, more...) }
	lookup := func(in *ebpf.Map, key int32) {
		do(asm.LoadMapPtr(asm.R1, in.FD()), asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, key),
			asm.FnMapLookupElem.Call())
	}
	do(
		asm.Mov.Reg(asm.R6, asm.R1), // the context, to the end
		asm.LoadMem(asm.R1, asm.R6, ctxProtocol, asm.Word),
		asm.JNE.Imm(asm.R1, unix.IPPROTO_TCP, "go on"),
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.FnGetNetnsCookie.Call(),
		asm.StoreMem(asm.RFP, stackCookie+4, asm.R0, asm.DWord),
		asm.StoreImm(asm.RFP, stackCookie, 64, asm.Word),
	)
	lookup(t.spaces, stackCookie)
	do(
		asm.JEq.Imm(asm.R0, 0, "go on"),
		asm.Mov.Reg(asm.R7, asm.R0), // the network
		asm.Mov.Imm(asm.R8, 0),      // i
		asm.StoreImm(asm.RFP, stackKey, keyBits, asm.Word),
		asm.StoreImm(asm.RFP, stackKey+keyN, 0, asm.Word),
	)
	do(loadAddr(six, stackKey+keyAddr)...)
	do(
		asm.LoadMem(asm.R1, asm.R7, 0, asm.DWord).WithSymbol("network"),
		asm.JEq.Imm(asm.R1, 0, "forget"),
		asm.StoreMem(asm.RFP, stackKey+keyNetwork, asm.R1, asm.DWord),
		asm.StoreImm(asm.RFP, stackKey+keyPort, 0, asm.Word),
	)
	lookup(t.slots, stackKey)
	do(
		asm.JNE.Imm(asm.R0, 0, "service"),
		asm.Add.Imm(asm.R7, 8),
		asm.Add.Imm(asm.R8, 1),
		asm.JLT.Imm(asm.R8, mostNetworks, "network"),

		asm.LoadMapPtr(asm.R1, t.peers.FD()).WithSymbol("forget"),
		asm.LoadMem(asm.R2, asm.R6, ctxSocket, asm.DWord),
		asm.FnSkStorageDelete.Call(),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("go on"),
		asm.Return(),

		asm.LoadMem(asm.R1, asm.R6, ctxPort, asm.Word).WithSymbol("service"),
		asm.StoreMem(asm.RFP, stackKey+keyPort, asm.R1, asm.Word),
	)
	lookup(t.slots, stackKey)
	do(
		asm.JNE.Imm(asm.R0, 0, "port"),
		asm.StoreImm(asm.RFP, stackKey+keyPort, 0, asm.Word),
	)
	lookup(t.slots, stackKey)
	do(
		asm.JEq.Imm(asm.R0, 0, "refuse"),
		asm.Mov.Reg(asm.R7, asm.R0).WithSymbol("port"), // the slot
		asm.LoadMem(asm.R8, asm.R7, slotCount, asm.Word),
		asm.JEq.Imm(asm.R8, 0, "refuse"),
		asm.FnGetPrandomU32.Call(),
		asm.Mod.Reg32(asm.R0, asm.R8),
		asm.StoreMem(asm.RFP, stackKey+keyN, asm.R0, asm.Word),
	)
	lookup(t.slots, stackKey)
	do(
		asm.JEq.Imm(asm.R0, 0, "found"), // one less than a moment ago
		asm.Mov.Reg(asm.R7, asm.R0),
		asm.Mov.Imm(asm.R1, 1).WithSymbol("found"),
		asm.AddAtomic.Mem(asm.R7, asm.R1, asm.DWord, slotFlows),
	)
	do(peer(t, unix.BPF_SK_STORAGE_GET_F_CREATE)...)
	do(
		asm.JEq.Imm(asm.R0, 0, "lead"), // no memory: the program sees the backend
		asm.LoadMem(asm.R1, asm.RFP, stackKey+keyAddr, asm.DWord),
		asm.StoreMem(asm.R0, slotAddr, asm.R1, asm.DWord),
		asm.LoadMem(asm.R1, asm.RFP, stackKey+keyAddr+8, asm.DWord),
		asm.StoreMem(asm.R0, slotAddr+8, asm.R1, asm.DWord),
		asm.LoadMem(asm.R1, asm.R6, ctxPort, asm.Word),
		asm.StoreMem(asm.R0, slotPort, asm.R1, asm.Word),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("lead"),
	)
	do(storeAddr(six, asm.R7)...)
	do(
		asm.Ja.Label("go on"),

		asm.Mov.Imm(asm.R1, -int32(unix.ECONNREFUSED)).WithSymbol("refuse"),
		asm.FnSetRetval.Call(),
		asm.Mov.Imm(asm.R0, 0),
		asm.Return(),
	)
	return is
}

// getpeername is called with the address that a program is to see as its socket's peer: the
// service's, in place of the backend's.
func getpeername(six bool, t *tables) asm.Instructions {
	is := append(asm.Instructions{asm.Mov.Reg(asm.R6, asm.R1)}, peer(t, 0)...)
	is = append(is, asm.JEq.Imm(asm.R0, 0, "go on"))
	is = append(is, storeAddr(six, asm.R0)...)
	return append(is, asm.Mov.Imm(asm.R0, 1).WithSymbol("go on"), asm.Return())
}

// peer puts where the socket's storage is into R0.
func peer(t *tables, flags int32) asm.Instructions {
	return asm.Instructions{
		asm.LoadMapPtr(asm.R1, t.peers.FD()),
		asm.LoadMem(asm.R2, asm.R6, ctxSocket, asm.DWord),
		asm.Mov.Imm(asm.R3, 0),
		asm.Mov.Imm(asm.R4, flags),
		asm.FnSkStorageGet.Call(),
	}
}

// loadAddr puts the context's address onto the stack, an IPv4 address as ::ffff:a.b.c.d. A socket
// of IPv6 may be given one so, too.
func loadAddr(six bool, to int16) (is asm.Instructions) {
	if !six {
		return asm.Instructions{
			asm.StoreImm(asm.RFP, to, 0, asm.Word),
			asm.StoreImm(asm.RFP, to+4, 0, asm.Word),
			asm.StoreImm(asm.RFP, to+8, ipv4, asm.Word),
			asm.LoadMem(asm.R1, asm.R6, ctxIP4, asm.Word),
			asm.StoreMem(asm.RFP, to+12, asm.R1, asm.Word),
		}
	}
	for i := int16(0); i < 16; i += 4 {
		is = append(is, asm.LoadMem(asm.R1, asm.R6, ctxIP6+i, asm.Word),
			asm.StoreMem(asm.RFP, to+i, asm.R1, asm.Word))
	}
	return is
}

// storeAddr makes the address and port that a register points to the context's. If that port is 0,
// it jumps to "go on" and leaves the context's port unchanged.
func storeAddr(six bool, from asm.Register) (is asm.Instructions) {
	if six {
		for i := int16(0); i < 16; i += 4 {
			is = append(is, asm.LoadMem(asm.R1, from, slotAddr+i, asm.Word),
				asm.StoreMem(asm.R6, ctxIP6+i, asm.R1, asm.Word))
		}
	} else {
		is = append(is, asm.LoadMem(asm.R1, from, slotAddr+12, asm.Word),
			asm.StoreMem(asm.R6, ctxIP4, asm.R1, asm.Word))
	}
	return append(is, asm.LoadMem(asm.R1, from, slotPort, asm.Word),
		asm.JEq.Imm(asm.R1, 0, "go on"),
		asm.StoreMem(asm.R6, ctxPort, asm.R1, asm.Word))
}
