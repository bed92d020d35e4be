// Package sockfilter builds classic BPF programs that select the packets a socket receives, and
// attaches them (SO_ATTACH_FILTER in socket(7)).
package sockfilter

import (
	"fmt"
	"math"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// Field is a big-endian number in a packet.
type Field struct {
	offset, size    int
	mask            uint32 // 0 for all bits
	afterIPv4Header bool
}

// Uint8 returns the byte at an offset.
func Uint8(offset int) Field { return Field{offset: offset, size: 1} }

// Uint16 returns the two bytes at an offset.
func Uint16(offset int) Field { return Field{offset: offset, size: 2} }

// Uint32 returns the four bytes at an offset.
func Uint32(offset int) Field { return Field{offset: offset, size: 4} }

const ancillaryAt = -0x1000 // SKF_AD_OFF

// PacketType returns the kernel's type of the packet, such as unix.PACKET_OUTGOING.
func PacketType() Field { return Uint32(ancillaryAt + int(bpf.ExtType)) }

// Mark returns the packet's mark.
func Mark() Field { return Uint32(ancillaryAt + int(bpf.ExtMark)) }

// LinkIndex returns the index of the packet's interface.
func LinkIndex() Field { return Uint32(ancillaryAt + int(bpf.ExtInterfaceIndex)) }

// Masked returns f with only the bits of mask.
func (f Field) Masked(mask uint32) Field {
	f.mask = mask
	return f
}

// AfterIPv4Header returns f with its offset counted from the end of the IPv4 header, including its
// options, with which the packet starts.
func (f Field) AfterIPv4Header() Field {
	f.afterIPv4Header = true
	return f
}

// Is returns the condition that f has one of the values.
func (f Field) Is(value uint32, others ...uint32) Condition {
	return Condition{field: f, values: append([]uint32{value}, others...)}
}

// IsNot returns the condition that f has another value.
func (f Field) IsNot(value uint32) Condition {
	return Condition{field: f, values: []uint32{value}, isNegated: true}
}

// load returns the instructions that load f into the accumulator.
func (f Field) load() []bpf.Instruction {
	code := []bpf.Instruction{bpf.LoadAbsolute{Off: uint32(f.offset), Size: f.size}}
	if f.afterIPv4Header {
		code = []bpf.Instruction{bpf.LoadMemShift{}, bpf.LoadIndirect{Off: uint32(f.offset), Size: f.size}}
	}
	if f.mask != 0 {
		code = append(code, bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: f.mask})
	}
	return code
}

// Condition is a test of one field.
type Condition struct {
	field     Field
	values    []uint32
	isNegated bool // only with one value
}

// guard returns instructions that run body if c holds, and otherwise skip it.
func (c Condition) guard(body []bpf.Instruction) []bpf.Instruction {
	code := c.field.load()
	if c.isNegated {
		return slices.Concat(code, []bpf.Instruction{bpf.JumpIf{Cond: bpf.JumpEqual, Val: c.values[0], SkipTrue: skip(len(body))}}, body)
	}

	last := len(c.values) - 1
	for i, value := range c.values[:last] {
		code = append(code, bpf.JumpIf{Cond: bpf.JumpEqual, Val: value, SkipTrue: skip(last - i)})
	}
	code = append(code, bpf.JumpIf{Cond: bpf.JumpEqual, Val: c.values[last], SkipFalse: skip(len(body))})
	return append(code, body...)
}

func skip(instructions int) uint8 {
	if instructions > math.MaxUint8 {
		panic("sockfilter: too many conditions for a conditional jump")
	}
	return uint8(instructions)
}

// All matches the packets for which all of its conditions hold.
type All []Condition

// Program is a socket filter.
type Program []bpf.Instruction

// Accept returns the program that accepts the first maxBytes of each packet that matches one of the
// alternatives. It tests alternatives and conditions in order, and rejects a packet as soon as it is
// too short for a field.
func Accept(maxBytes int, alternatives ...All) Program {
	var program Program
	for _, conditions := range alternatives {
		program = append(program, If(conditions, Return(maxBytes))...)
	}
	return append(program, Return(0)...)
}

// Return returns the program that accepts the first maxBytes of every packet. With 0, it rejects them.
func Return(maxBytes int) Program { return Program{bpf.RetConstant{Val: uint32(maxBytes)}} }

// If returns the part of a program that runs the steps for the packets that match. Any other packet, and
// any for which they do not return, reaches the next part.
func If(conditions All, steps ...Program) Program {
	code := slices.Concat(steps...)
	for _, c := range slices.Backward(conditions) {
		code = c.guard(code)
	}
	return code
}

// Except returns the program that rejects the packets that match one of the alternatives, and passes the
// others to p.
func (p Program) Except(alternatives ...All) Program {
	rejections := Accept(0, alternatives...)
	return append(rejections[:len(rejections)-1], p...)
}

// Attach makes p the filter of a socket.
func (p Program) Attach(fd int) error {
	assembled, err := bpf.Assemble(p)
	if err != nil {
		return fmt.Errorf("invalid socket filter: %w", err)
	}

	filter := make([]unix.SockFilter, len(assembled))
	for i, ins := range assembled {
		filter[i] = unix.SockFilter{Code: ins.Op, Jt: ins.Jt, Jf: ins.Jf, K: ins.K}
	}
	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
}
