package hostinfo

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/datapath"
)

// ProcessOnPort describes the process that has a host port open, such as "dnsmasq (PID 812)". It
// returns "" if it finds none.
func (h *Host) ProcessOnPort(p datapath.Port) string {
	var sockets []string
	err := h.resolver.Do(datapath.NS{}, func() error {
		sockets = socketsAt(p)
		return nil
	})
	if err != nil {
		return ""
	}
	return processWith(sockets)
}

// UDPPortUser describes the process or VXLAN device that uses a UDP port, for error messages.
func (h *Host) UDPPortUser(port uint16) string {
	return cmp.Or(h.ProcessOnPort(datapath.Port{Proto: "udp", Port: port}), h.vxlanDeviceOnPort(port),
		"an unknown process or device")
}

// socketsAt returns the sockets bound to a port in the calling thread's namespace, in the form of
// their links in /proc/PID/fd.
func socketsAt(p datapath.Port) (inodes []string) {
	eachSocket(p.Proto, func(s socket) bool {
		if s.local.Port() == p.Port && (p.Proto == "udp" || s.listening) {
			inodes = append(inodes, "socket:["+s.inode+"]")
		}
		return true
	})
	return inodes
}

// listensAt reports whether a socket in the calling thread's namespace listens on a port and address.
func listensAt(at datapath.Port) bool {
	return slices.ContainsFunc(listenersIn(at.Proto, []portRange{{at.Port, at.Port}}), func(l datapath.Listener) bool { return l.Accepts(at.At) })
}

// socket is an entry in a socket table under /proc/net.
type socket struct {
	local     netip.AddrPort
	listening bool // listening or, for UDP, unconnected
	inode     string
}

// listenState is the state of a listening socket (proc_net_tcp in the kernel's documentation). A
// half-open connection does not prove that there is a listener, which it may outlive by 30 seconds.
var listenState = map[string]string{"tcp": "0A", "udp": "07", "sctp": "10"}

// eachSocket calls fn for the sockets in the calling thread's namespace. If fn returns false, it
// skips to the next address family.
func eachSocket(proto string, fn func(socket) bool) {
	files, parse := []string{proto, proto + "6"}, inetSockets
	if proto == "sctp" {
		files, parse = []string{"sctp/eps"}, sctpSockets
	}

	for _, name := range files {
		if file, err := os.Open("/proc/thread-self/net/" + name); err == nil {
			parse(proto, file, fn)
			file.Close()
		}
	}
}

// inetSockets parses a table of TCP or UDP sockets.
func inetSockets(proto string, r io.Reader, fn func(socket) bool) {
	const local, state, inode = 1, 3, 9 // column numbers

	lines := bufio.NewScanner(r)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) <= inode {
			continue
		}
		hexAddr, hexPort, _ := strings.Cut(fields[local], ":")
		port, err := strconv.ParseUint(hexPort, 16, 16)
		if err != nil {
			continue
		}

		s := socket{
			local:     netip.AddrPortFrom(parseHexAddr(hexAddr), uint16(port)),
			listening: fields[state] == listenState[proto],
			inode:     fields[inode],
		}
		if !fn(s) {
			return
		}
	}
}

// sctpSockets parses SCTP endpoints, each of which may have several addresses.
func sctpSockets(proto string, r io.Reader, fn func(socket) bool) {
	const state, localPort, inode, addrs = 3, 5, 7, 8 // column numbers

	lines := bufio.NewScanner(r)
	for lines.Scan() {
		fields := strings.Fields(lines.Text())
		if len(fields) <= addrs {
			continue
		}
		port, err := strconv.ParseUint(fields[localPort], 10, 16)
		if err != nil {
			continue
		}

		for _, text := range fields[addrs:] {
			addr, err := netip.ParseAddr(text)
			if err != nil {
				continue
			}
			if addr = addr.Unmap(); addr.IsUnspecified() { // the table does not show the socket's family
				addr = netip.IPv6Unspecified()
			}
			s := socket{
				local:     netip.AddrPortFrom(addr, uint16(port)),
				listening: fields[state] == listenState[proto],
				inode:     fields[inode],
			}
			if !fn(s) {
				return
			}
		}
	}
}

// parseHexAddr parses a socket's address, printed as hexadecimal 32-bit words in host byte order.
func parseHexAddr(s string) netip.Addr {
	words, err := hex.DecodeString(s)
	if err != nil || len(words)%4 != 0 {
		return netip.Addr{}
	}

	for i := 0; i < len(words); i += 4 {
		binary.NativeEndian.PutUint32(words[i:], binary.BigEndian.Uint32(words[i:]))
	}
	addr, _ := netip.AddrFromSlice(words)
	return addr.Unmap()
}

// processWith describes the first process that has one of the sockets open.
func processWith(sockets []string) string {
	if len(sockets) == 0 {
		return ""
	}

	fds, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, fd := range fds {
		if target, err := os.Readlink(fd); err == nil && slices.Contains(sockets, target) {
			dir := filepath.Dir(filepath.Dir(fd))
			comm, _ := os.ReadFile(filepath.Join(dir, "comm"))
			return fmt.Sprintf("%s (PID %s)", strings.TrimSpace(string(comm)), filepath.Base(dir))
		}
	}
	return ""
}

// vxlanDeviceOnPort describes a third-party VXLAN device that uses a port. No process owns its
// socket.
func (h *Host) vxlanDeviceOnPort(port uint16) string {
	c, err := h.open(datapath.NS{})
	if err != nil {
		return ""
	}
	defer c.Close()

	links, err := c.Links()
	if err != nil {
		return ""
	}
	for _, l := range links {
		if datapath.Kind(l.Kind) == datapath.VXLAN && l.VXLAN.Port == port && !l.Ours() {
			return "the VXLAN device " + l.Name
		}
	}
	return ""
}
