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
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// ProcessOnPort describes the process that has a host port open, such as "dnsmasq (PID 812)". It
// returns "" if it finds none.
func (h *Host) ProcessOnPort(p datapath.Port) string {
	f, err := h.resolver.Open(datapath.NS{})
	if err != nil {
		return ""
	}
	defer f.Close()
	var sockets []string
	if err := netns.Do(f, func() error { sockets = socketsAt(p); return nil }); err != nil {
		return ""
	}
	return processWith(sockets)
}

// UDPPortUser describes the process or VXLAN device that uses a UDP port, for error messages.
func (h *Host) UDPPortUser(port uint16) string {
	return cmp.Or(h.ProcessOnPort(datapath.Port{Proto: "udp", Port: port}), h.deviceAt(port),
		"an unknown process or device")
}

// socketsAt returns the sockets bound to a port in the calling thread's namespace, in the form of
// their links in /proc/PID/fd.
func socketsAt(p datapath.Port) (inodes []string) {
	eachSocket(p.Proto, func(s socket) bool {
		if s.at.Port == p.Port && (p.Proto == "udp" || s.listening) {
			inodes = append(inodes, "socket:["+s.inode+"]")
		}
		return true
	})
	return inodes
}

// socket is an entry in a socket table under /proc/net. A wildcard address is the zero Addr.
type socket struct {
	at        datapath.Port
	listening bool // listening or, for UDP, unconnected
	inode     string
	ipv4      bool // an AF_INET socket for TCP or UDP
}

// listenState is the state of a listening socket (proc_net_tcp in the kernel's documentation). A
// half-open connection does not prove that there is a listener, which it may outlive by 30 seconds.
var listenState = map[string]string{"tcp": "0A", "udp": "07", "sctp": "10"}

// eachSocket calls fn for the sockets in the calling thread's namespace. If fn returns false, it
// skips to the next address family.
func eachSocket(proto string, fn func(socket) bool) {
	files, read := []string{proto, proto + "6"}, inetSockets
	if proto == "sctp" {
		files, read = []string{"sctp/eps"}, sctpSockets
	}
	for _, name := range files {
		if file, err := os.Open("/proc/thread-self/net/" + name); err == nil {
			read(proto, file, fn)
			file.Close()
		}
	}
}

func inetSockets(proto string, r io.Reader, fn func(socket) bool) {
	const local, state, inode = 1, 3, 9 // column numbers
	for s := bufio.NewScanner(r); s.Scan(); {
		fields := strings.Fields(s.Text())
		if len(fields) <= inode {
			continue
		}
		addr, number, _ := strings.Cut(fields[local], ":")
		port, err := strconv.ParseUint(number, 16, 16)
		if err != nil {
			continue
		}
		at := datapath.Port{Proto: proto, Port: uint16(port), At: boundTo(addr)}
		if !fn(socket{at, fields[state] == listenState[proto], fields[inode], len(addr) == hex.EncodedLen(4)}) {
			return
		}
	}
}

// sctpSockets parses SCTP endpoints, each of which may have several addresses.
func sctpSockets(proto string, r io.Reader, fn func(socket) bool) {
	const state, port, inode, addrs = 3, 5, 7, 8 // column numbers
	for s := bufio.NewScanner(r); s.Scan(); {
		fields := strings.Fields(s.Text())
		if len(fields) <= addrs {
			continue
		}
		number, err := strconv.ParseUint(fields[port], 10, 16)
		for _, text := range fields[addrs:] {
			a, bad := netip.ParseAddr(text)
			if err != nil || bad != nil {
				continue
			}
			if a = a.Unmap(); a.IsUnspecified() {
				a = netip.Addr{}
			}
			if !fn(socket{
				datapath.Port{Proto: proto, Port: uint16(number), At: a},
				fields[state] == listenState[proto], fields[inode], false,
			}) {
				return
			}
		}
	}
}

// boundTo parses an address printed as hexadecimal 32-bit words in host byte order.
func boundTo(s string) netip.Addr {
	words, err := hex.DecodeString(s)
	if err != nil || len(words)%4 != 0 {
		return netip.Addr{}
	}
	for i := 0; i < len(words); i += 4 {
		binary.NativeEndian.PutUint32(words[i:], binary.BigEndian.Uint32(words[i:]))
	}
	a, _ := netip.AddrFromSlice(words)
	if a = a.Unmap(); a.IsUnspecified() {
		return netip.Addr{}
	}
	return a
}

// processWith describes the first process that has one of the sockets open.
func processWith(sockets []string) string {
	if len(sockets) == 0 {
		return ""
	}
	fds, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, fd := range fds {
		if to, err := os.Readlink(fd); err == nil && slices.Contains(sockets, to) {
			dir := filepath.Dir(filepath.Dir(fd))
			comm, _ := os.ReadFile(filepath.Join(dir, "comm"))
			return fmt.Sprintf("%s (PID %s)", strings.TrimSpace(string(comm)), filepath.Base(dir))
		}
	}
	return ""
}

// deviceAt describes a third-party VXLAN device that uses a port. No process owns its socket.
func (h *Host) deviceAt(port uint16) string {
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
