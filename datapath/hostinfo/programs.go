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

// Program names the process that has a port of the host open, as in "dnsmasq (PID 812)", or is ""
// when none is found. Any goroutine may call it.
func (h *Host) Program(p datapath.Port) string {
	f, err := h.places.Open(datapath.NS{})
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

// Holder names who has the UDP port of a VXLAN device that can't be set up.
func (h *Host) Holder(port uint16) string {
	return cmp.Or(h.Program(datapath.Port{Proto: "udp", Port: port}), h.deviceAt(port),
		"something that is not seen from here")
}

// socketsAt are the inodes of the sockets in the calling thread's namespace that are bound to a
// port.
func socketsAt(p datapath.Port) (inodes []string) {
	eachSocket(p.Proto, func(s socket) bool {
		if s.at.Port == p.Port && (p.Proto == "udp" || s.waits) {
			inodes = append(inodes, "socket:["+s.inode+"]")
		}
		return true
	})
	return inodes
}

// Bound are the ports of the host at which programs wait for whoever comes. Any goroutine may call
// it. An IPv4 wildcard socket has the address 0.0.0.0. An IPv6 one, which may accept both families,
// has the zero address.
func (h *Host) Bound() (out []datapath.Port, err error) {
	err = h.places.Do(datapath.NS{}, func() error {
		for _, proto := range []string{"tcp", "udp", "sctp"} {
			eachSocket(proto, func(s socket) bool {
				if s.at.Port != 0 && s.waits {
					if s.ipv4 && !s.at.At.IsValid() {
						s.at.At = netip.IPv4Unspecified()
					}
					out = append(out, s.at)
				}
				// those that listen come first, and connections may be many
				return s.waits || proto != "tcp"
			})
		}
		return nil
	})
	return out, err
}

// socket is a line about one. Its address is zero where it is bound to all.
type socket struct {
	at    datapath.Port
	waits bool // for whoever comes: it listens, or is connected to nobody
	inode string
	ipv4  bool // an AF_INET socket of TCP or UDP
}

// waitingState is the state of sockets that wait (proc_net_tcp in the kernel's documentation). A
// half-open connection is no sign of one: it may outlive its listener by half a minute.
var waitingState = map[string]string{"tcp": "0A", "udp": "07", "sctp": "10"}

// eachSocket reads the calling thread's namespace, as long as fn wants more of a file.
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
	const local, state, inode = 1, 3, 9 // fields of a line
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
		if !fn(socket{at, fields[state] == waitingState[proto], fields[inode], len(addr) == hex.EncodedLen(4)}) {
			return
		}
	}
}

// sctpSockets reads endpoints of SCTP, which may have several addresses each.
func sctpSockets(proto string, r io.Reader, fn func(socket) bool) {
	const state, port, inode, addrs = 3, 5, 7, 8 // fields of a line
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
				fields[state] == waitingState[proto], fields[inode], false,
			}) {
				return
			}
		}
	}
}

// boundTo reads an address: words of four bytes, each as the number that the host sees in them.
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

// processWith names the first process that has one of the sockets open.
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

// deviceAt names a VXLAN device of the host that has a port: its socket is the kernel's own.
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
