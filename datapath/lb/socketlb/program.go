package socketlb

import (
	"encoding/binary"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
)

// Offsets in the programs' context, struct bpf_sock_addr in linux/bpf.h. The programs read the
// caller's address and port there, and overwrite them.
const (
	ctxIP4      = 4
	ctxIP6      = 8
	ctxPort     = 24
	ctxProtocol = 36
	ctxSocket   = 64

	socketPriority = 20 // in struct bpf_sock
)

// Offsets in key, slot, mark and refusal.
const (
	keyNetwork = 4
	keyAddr    = 12
	keyPort    = 28
	keyN       = 32

	slotAddr  = 0
	slotPort  = 16
	slotCount = 20
	slotFlows = 24

	markCookie      = 4
	markVIP         = 12
	markBackend     = 28
	markVIPPort     = 44
	markBackendPort = 48

	refusalCookie = 0
	refusalAddr   = 8
	refusalPort   = 24
)

// Stack offsets, relative to the frame pointer.
const (
	stackCookie  = -12
	stackKey     = -52
	stackMark    = -108
	stackRefusal = -144
	stackCount   = -152
)

// ipv4MappedWord is the third word of an IPv4-mapped IPv6 address, in host byte order.
var ipv4MappedWord = int64(int32(binary.NativeEndian.Uint32([]byte{0, 0, 0xff, 0xff})))

// connect returns the program that rewrites the destination of connect(2). In C:
//
//	if (ctx->protocol != IPPROTO_TCP || !(network = lookup(spaces, netns_cookie(ctx)))) return 1;
//	for (i = 0; i < maxNetworks && *network; i++, network++) {
//		if (!lookup(slots, {*network, 0, address, 0})) continue;
//		slot = lookup(slots, {*network, port, address, 0});
//		if (!slot) slot = lookup(slots, {*network, 0, address, 0}); // all other ports
//		if (!slot || !slot->count) { count_refusal(); set_retval(-ECONNREFUSED); return 0; }
//		other = lookup(slots, {*network, the port found, address, random() % slot->count});
//		if (other) slot = other;
//		slot->flows++;
//		mark = {netns_cookie(ctx), address, slot->address, the port found, slot->port};
//		if (!lookup(marks, mark) && update(marks, mark)) delete(marks, noneLost);
//		if ((peer = storage(socket))) *peer = {address, port};
//		address = slot->address;
//		if (slot->port) port = slot->port;
//		return 1;
//	}
//	forget(socket);
//	return 1;
func connect(ipv6 bool, t *tables) (insns asm.Instructions) {
	emit := func(more ...asm.Instruction) { insns = append(insns, more...) }
	lookup := func(in *ebpf.Map, key int32) {
		emit(asm.LoadMapPtr(asm.R1, in.FD()), asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, key),
			asm.FnMapLookupElem.Call())
	}

	// Find the networks of the socket's namespace.
	emit(
		asm.Mov.Reg(asm.R6, asm.R1), // R6 holds the context throughout
		asm.LoadMem(asm.R1, asm.R6, ctxProtocol, asm.Word),
		asm.JNE.Imm(asm.R1, unix.IPPROTO_TCP, "allow"),
		asm.Mov.Reg(asm.R1, asm.R6),
		asm.FnGetNetnsCookie.Call(),
		asm.StoreMem(asm.RFP, stackCookie+4, asm.R0, asm.DWord),
		asm.StoreImm(asm.RFP, stackCookie, 64, asm.Word),
	)
	lookup(t.spaces, stackCookie)
	emit(
		asm.JEq.Imm(asm.R0, 0, "allow"),
		asm.Mov.Reg(asm.R7, asm.R0), // the network
		asm.Mov.Imm(asm.R8, 0),      // i
		asm.StoreImm(asm.RFP, stackKey, keyBits, asm.Word),
		asm.StoreImm(asm.RFP, stackKey+keyN, 0, asm.Word),
	)
	emit(loadAddr(ipv6, stackKey+keyAddr)...)

	// Find the first network in which the address is a VIP.
	emit(
		asm.LoadMem(asm.R1, asm.R7, 0, asm.DWord).WithSymbol("network"),
		asm.JEq.Imm(asm.R1, 0, "forget"),
		asm.StoreMem(asm.RFP, stackKey+keyNetwork, asm.R1, asm.DWord),
		asm.StoreImm(asm.RFP, stackKey+keyPort, 0, asm.Word),
	)
	lookup(t.slots, stackKey)
	emit(
		asm.JNE.Imm(asm.R0, 0, "service"),
		asm.Add.Imm(asm.R7, 8),
		asm.Add.Imm(asm.R8, 1),
		asm.JLT.Imm(asm.R8, maxNetworks, "network"),

		asm.LoadMapPtr(asm.R1, t.peers.FD()).WithSymbol("forget"),
		asm.LoadMem(asm.R2, asm.R6, ctxSocket, asm.DWord),
		asm.FnSkStorageDelete.Call(),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"),
		asm.Return(),

		// Find the VIP's port, or else its entry for all other ports.
		asm.LoadMem(asm.R1, asm.R6, ctxPort, asm.Word).WithSymbol("service"),
		asm.StoreMem(asm.RFP, stackKey+keyPort, asm.R1, asm.Word),
	)
	lookup(t.slots, stackKey)
	emit(
		asm.JNE.Imm(asm.R0, 0, "port"),
		asm.StoreImm(asm.RFP, stackKey+keyPort, 0, asm.Word),
	)
	lookup(t.slots, stackKey)
	emit(
		asm.JEq.Imm(asm.R0, 0, "refuse"),

		// Pick a backend at random, and count the connection.
		asm.Mov.Reg(asm.R7, asm.R0).WithSymbol("port"), // the slot
		asm.LoadMem(asm.R8, asm.R7, slotCount, asm.Word),
		asm.JEq.Imm(asm.R8, 0, "refuse"),
		asm.FnGetPrandomU32.Call(),
		asm.Mod.Reg32(asm.R0, asm.R8),
		asm.StoreMem(asm.RFP, stackKey+keyN, asm.R0, asm.Word),
	)
	lookup(t.slots, stackKey)
	emit(
		asm.JEq.Imm(asm.R0, 0, "found"), // the backend was just removed
		asm.Mov.Reg(asm.R7, asm.R0),
		asm.Mov.Imm(asm.R1, 1).WithSymbol("found"),
		asm.AddAtomic.Mem(asm.R7, asm.R1, asm.DWord, slotFlows),
	)
	emit(addMark(t, "remember")...)

	// Remember the VIP for getpeername, and rewrite the destination.
	remember := loadPeerStorage(t, unix.BPF_SK_STORAGE_GET_F_CREATE)
	remember[0] = remember[0].WithSymbol("remember")
	emit(remember...)
	emit(
		asm.JEq.Imm(asm.R0, 0, "rewrite"), // out of memory: getpeername will show the backend
		asm.LoadMem(asm.R1, asm.RFP, stackKey+keyAddr, asm.DWord),
		asm.StoreMem(asm.R0, slotAddr, asm.R1, asm.DWord),
		asm.LoadMem(asm.R1, asm.RFP, stackKey+keyAddr+8, asm.DWord),
		asm.StoreMem(asm.R0, slotAddr+8, asm.R1, asm.DWord),
		asm.LoadMem(asm.R1, asm.R6, ctxPort, asm.Word),
		asm.StoreMem(asm.R0, slotPort, asm.R1, asm.Word),
		asm.Mov.Imm(asm.R0, 1).WithSymbol("rewrite"),
	)
	emit(storeAddr(ipv6, asm.R7)...)
	emit(asm.Ja.Label("allow"))

	refuse := countRefusal(t, "fail")
	refuse[0] = refuse[0].WithSymbol("refuse")
	emit(refuse...)
	emit(
		asm.Mov.Imm(asm.R1, -int32(unix.ECONNREFUSED)).WithSymbol("fail"),
		asm.FnSetRetval.Call(),
		asm.Mov.Imm(asm.R0, 0),
		asm.Return(),
	)
	return insns
}

// addMark adds the mark for the cookie and the key on the stack and the slot in R7, and continues at next.
func addMark(t *tables, next string) asm.Instructions {
	insns := asm.Instructions{asm.StoreImm(asm.RFP, stackMark, markBits, asm.Word)}
	set := func(field int16, base asm.Register, offset int16, size asm.Size) {
		insns = append(insns, asm.LoadMem(asm.R1, base, offset, size), asm.StoreMem(asm.RFP, stackMark+field, asm.R1, size))
	}
	call := func(fn asm.BuiltinFunc) {
		insns = append(insns, asm.LoadMapPtr(asm.R1, t.marks.FD()),
			asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, stackMark), fn.Call())
	}

	set(markCookie, asm.RFP, stackCookie+4, asm.DWord)
	for i := int16(0); i < 16; i += 8 {
		set(markVIP+i, asm.RFP, stackKey+keyAddr+i, asm.DWord)
		set(markBackend+i, asm.R7, slotAddr+i, asm.DWord)
	}
	set(markVIPPort, asm.RFP, stackKey+keyPort, asm.Word)
	set(markBackendPort, asm.R7, slotPort, asm.Word)

	// Unlike an update, a lookup takes no lock. The value has no meaning.
	call(asm.FnMapLookupElem)
	insns = append(insns, asm.JNE.Imm(asm.R0, 0, next),
		asm.Mov.Reg(asm.R3, asm.RFP), asm.Add.Imm(asm.R3, stackMark), asm.Mov.Imm(asm.R4, unix.BPF_ANY))
	call(asm.FnMapUpdateElem)
	insns = append(insns, asm.JEq.Imm32(asm.R0, 0, next), asm.Mov.Imm(asm.R1, 0))

	for field := int16(markCookie); field <= markVIPPort; field += 8 {
		insns = append(insns, asm.StoreMem(asm.RFP, stackMark+field, asm.R1, asm.DWord))
	}
	call(asm.FnMapDeleteElem)
	return insns
}

// countRefusal counts a refusal for the cookie and the key on the stack, and continues at next. In C:
//
//	if (ctx->sk->priority != ProbePriority) {
//		refusal = {netns_cookie(ctx), address, port};
//		if ((count = lookup(refusals, refusal))) (*count)++;
//		else update(refusals, refusal, 1);
//	}
func countRefusal(t *tables, next string) asm.Instructions {
	insns := asm.Instructions{
		asm.LoadMem(asm.R1, asm.R6, ctxSocket, asm.DWord),
		asm.LoadMem(asm.R1, asm.R1, socketPriority, asm.Word),
		asm.JEq.Imm(asm.R1, datapath.ProbePriority, next),
	}
	set := func(field int16, base asm.Register, offset int16, size asm.Size) {
		insns = append(insns, asm.LoadMem(asm.R1, base, offset, size), asm.StoreMem(asm.RFP, stackRefusal+field, asm.R1, size))
	}
	call := func(fn asm.BuiltinFunc) {
		insns = append(insns, asm.LoadMapPtr(asm.R1, t.refusals.FD()),
			asm.Mov.Reg(asm.R2, asm.RFP), asm.Add.Imm(asm.R2, stackRefusal), fn.Call())
	}

	set(refusalCookie, asm.RFP, stackCookie+4, asm.DWord)
	set(refusalAddr, asm.RFP, stackKey+keyAddr, asm.DWord)
	set(refusalAddr+8, asm.RFP, stackKey+keyAddr+8, asm.DWord)
	set(refusalPort, asm.R6, ctxPort, asm.Word)

	call(asm.FnMapLookupElem)
	insns = append(insns,
		asm.Mov.Imm(asm.R1, 1),
		asm.JEq.Imm(asm.R0, 0, "first refusal"),
		asm.AddAtomic.Mem(asm.R0, asm.R1, asm.DWord, 0),
		asm.Ja.Label(next),

		asm.StoreMem(asm.RFP, stackCount, asm.R1, asm.DWord).WithSymbol("first refusal"),
		asm.Mov.Reg(asm.R3, asm.RFP), asm.Add.Imm(asm.R3, stackCount), asm.Mov.Imm(asm.R4, unix.BPF_NOEXIST),
	)
	call(asm.FnMapUpdateElem)
	return insns
}

// getpeername returns the program that reports the VIP as a socket's peer, instead of the backend.
func getpeername(ipv6 bool, t *tables) asm.Instructions {
	insns := append(asm.Instructions{asm.Mov.Reg(asm.R6, asm.R1)}, loadPeerStorage(t, 0)...)
	insns = append(insns, asm.JEq.Imm(asm.R0, 0, "allow"))
	insns = append(insns, storeAddr(ipv6, asm.R0)...)
	return append(insns, asm.Mov.Imm(asm.R0, 1).WithSymbol("allow"), asm.Return())
}

// loadPeerStorage loads a pointer to the socket's storage into R0.
func loadPeerStorage(t *tables, flags int32) asm.Instructions {
	return asm.Instructions{
		asm.LoadMapPtr(asm.R1, t.peers.FD()),
		asm.LoadMem(asm.R2, asm.R6, ctxSocket, asm.DWord),
		asm.Mov.Imm(asm.R3, 0),
		asm.Mov.Imm(asm.R4, flags),
		asm.FnSkStorageGet.Call(),
	}
}

// loadAddr copies the context's address to the stack. An IPv4 address is stored as ::ffff:a.b.c.d,
// which is also how an IPv6 socket specifies one.
func loadAddr(ipv6 bool, to int16) (insns asm.Instructions) {
	if !ipv6 {
		return asm.Instructions{
			asm.StoreImm(asm.RFP, to, 0, asm.Word),
			asm.StoreImm(asm.RFP, to+4, 0, asm.Word),
			asm.StoreImm(asm.RFP, to+8, ipv4MappedWord, asm.Word),
			asm.LoadMem(asm.R1, asm.R6, ctxIP4, asm.Word),
			asm.StoreMem(asm.RFP, to+12, asm.R1, asm.Word),
		}
	}
	for i := int16(0); i < 16; i += 4 {
		insns = append(insns, asm.LoadMem(asm.R1, asm.R6, ctxIP6+i, asm.Word),
			asm.StoreMem(asm.RFP, to+i, asm.R1, asm.Word))
	}
	return insns
}

// storeAddr copies the address and port that a register points to into the context. If that port is
// 0, it jumps to "allow" and leaves the context's port unchanged.
func storeAddr(ipv6 bool, from asm.Register) (insns asm.Instructions) {
	if ipv6 {
		for i := int16(0); i < 16; i += 4 {
			insns = append(insns, asm.LoadMem(asm.R1, from, slotAddr+i, asm.Word),
				asm.StoreMem(asm.R6, ctxIP6+i, asm.R1, asm.Word))
		}
	} else {
		insns = append(insns, asm.LoadMem(asm.R1, from, slotAddr+12, asm.Word),
			asm.StoreMem(asm.R6, ctxIP4, asm.R1, asm.Word))
	}
	return append(insns, asm.LoadMem(asm.R1, from, slotPort, asm.Word),
		asm.JEq.Imm(asm.R1, 0, "allow"),
		asm.StoreMem(asm.R6, ctxPort, asm.R1, asm.Word))
}
