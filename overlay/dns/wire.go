package dns

import (
	"bytes"
	"encoding/binary"
	"iter"
	"net/netip"

	msg "github.com/miekg/dns"
)

// The functions in this file read packed messages (RFC 1035, section 4.1) without parsing them.
// Except for isReplyTo, they need at least headerSize bytes.

const (
	headerSize = 12 // in bytes

	// Flags in the third byte of the header.
	flagResponse  = 0x80 // QR
	flagTruncated = 0x02 // TC
)

// The sections of a message, in the order of their counts in the header.
const (
	questionSection = iota
	answerSection
	authoritySection
	additionalSection
)

func idOf(b []byte) uint16      { return binary.BigEndian.Uint16(b) }
func isResponse(b []byte) bool  { return b[2]&flagResponse != 0 }
func isTruncated(b []byte) bool { return b[2]&flagTruncated != 0 }
func opcodeOf(b []byte) int     { return int(b[2] >> 3 & 0xf) }
func rcodeOf(b []byte) int      { return int(b[3] & 0xf) }

// recordCount returns the number of entries in a section.
func recordCount(b []byte, section int) uint16 { return binary.BigEndian.Uint16(b[4+2*section:]) }

// isReplyTo reports whether reply is a response with the same ID and question as query.
func isReplyTo(reply, query []byte) bool {
	if len(reply) < headerSize || !isResponse(reply) || idOf(reply) != idOf(query) {
		return false
	}
	if isHeaderOnly(reply) {
		return true
	}

	end := headerSize
	for end < len(query) && query[end] != 0 { // the name in a parsed query is not compressed
		end += int(query[end]) + 1
	}
	end += 1 + 4 // root label, type and class
	if end > len(query) || end > len(reply) {
		return false
	}
	return bytes.EqualFold(reply[headerSize:end], query[headerSize:end])
}

// isHeaderOnly reports whether b is an error reply without a question section. Servers send these
// if they cannot parse a query or refuse it.
func isHeaderOnly(b []byte) bool {
	code := rcodeOf(b)
	isError := code != msg.RcodeSuccess && code != msg.RcodeNameError
	return isError && recordCount(b, questionSection) == 0
}

// withLengthPrefix returns a message as it is sent over TCP.
func withLengthPrefix(b []byte) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...)
}

// answerAddrs iterates over the addresses in the answer section of a reply, as far as it is well-formed.
func answerAddrs(b []byte) iter.Seq[netip.Addr] {
	const questionSize, recordSize, lengthAt = 4, 10, 8 // after the name
	return func(yield func(netip.Addr) bool) {
		at := headerSize
		for i := recordCount(b, questionSection); i > 0 && at < len(b); i-- {
			at = skipName(b, at) + questionSize
		}

		for range recordCount(b, answerSection) {
			if at = skipName(b, at); at+recordSize > len(b) {
				return
			}
			kind, data := binary.BigEndian.Uint16(b[at:]), at+recordSize
			if at = data + int(binary.BigEndian.Uint16(b[at+lengthAt:])); at > len(b) {
				return
			}
			addr, ok := netip.AddrFromSlice(b[data:at])
			if ok && (kind == msg.TypeA || kind == msg.TypeAAAA) && !yield(addr.Unmap()) {
				return
			}
		}
	}
}

// skipName returns the offset after the name at an offset, which may be beyond the message.
func skipName(b []byte, at int) int {
	const pointer = 0xc0
	for at < len(b) && b[at] != 0 {
		if b[at]&pointer == pointer {
			return at + 2
		}
		at += int(b[at]) + 1
	}
	return at + 1
}
