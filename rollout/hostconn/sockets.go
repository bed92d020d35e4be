package hostconn

import (
	"encoding/binary"
	"encoding/hex"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
)

// This file has both ends of the requests about the host's sockets and addresses.

// Listeners returns the listening TCP sockets in the network namespace of a process, or for 0 in the host's.
func (c *Conn) Listeners(pid int) (listeners []netip.AddrPort) {
	text, _ := c.ask(request{kindListeners, strconv.Itoa(pid)})
	for field := range strings.FieldsSeq(text) {
		if at, err := netip.ParseAddrPort(field); err == nil {
			listeners = append(listeners, at)
		}
	}
	return listeners
}

func listenersOf(pid string) string {
	process := "self"
	if n, _ := strconv.Atoi(pid); n > 0 {
		process = strconv.Itoa(n)
	}

	var listeners []string
	for _, table := range []string{"tcp", "tcp6"} {
		text, _ := os.ReadFile("/proc/" + process + "/net/" + table) // the process may have exited
		listeners = append(listeners, parseListeners(string(text))...)
	}
	return strings.Join(listeners, " ")
}

// parseListeners reads a table of /proc/net, whose addresses are 32-bit words in the host's byte order.
func parseListeners(table string) (listeners []string) {
	const local, state, listening = 1, 3, "0A"
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) <= state || fields[state] != listening {
			continue
		}

		hexAddr, hexPort, _ := strings.Cut(fields[local], ":")
		words, _ := hex.DecodeString(hexAddr)
		for word := range slices.Chunk(words[:len(words)/4*4], 4) {
			binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
		}
		addr, isValid := netip.AddrFromSlice(words)
		if port, err := strconv.ParseUint(hexPort, 16, 16); isValid && err == nil {
			listeners = append(listeners, netip.AddrPortFrom(addr.Unmap(), uint16(port)).String())
		}
	}
	return listeners
}

// HasGlobalIPv6 reports whether the host has an IPv6 address that is not private.
func (c *Conn) HasGlobalIPv6() bool {
	address, _ := c.ask(request{Kind: kindIPv6})
	return address != ""
}

func globalIPv6() string {
	addresses, _ := net.InterfaceAddrs()
	for _, a := range addresses {
		if prefix, err := netip.ParsePrefix(a.String()); err == nil && prefix.Addr().Is6() && prefix.Addr().IsGlobalUnicast() && !prefix.Addr().IsPrivate() {
			return prefix.Addr().String()
		}
	}
	return ""
}
