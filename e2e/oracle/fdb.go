//go:build linux

package oracle

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Placement records where a scenario has put the workloads of an unencrypted overlay network. It
// is the expected state for clusters that are too large for CheckKernelState, which starts
// processes on every host.
type Placement struct {
	Network   string               // its ID
	Workloads map[string]*lab.Host // by MAC
	Nodes     map[string]*lab.Host // by node ID
}

// CheckFDB returns the differences between a host's FDB and the placement.
func (p Placement) CheckFDB(h *lab.Host) (differences []string, err error) {
	entries, err := readFDB(h.Path("/run/netns/" + namespaceOf(p.Network)))
	if err != nil {
		return nil, fmt.Errorf("%s: failed to read the FDB: %w", h.Name(), err)
	}
	remote := func(mac string, owner *lab.Host) []string {
		return []string{mac + " by vxlan0", mac + " to " + owner.Addr().String()}
	}
	var want, got []string
	for mac, owner := range p.Workloads {
		if owner == h {
			want = append(want, mac+" by a local port")
		} else {
			want = append(want, remote(mac, owner)...)
		}
	}
	routers := map[string]bool{} // these entries are optional, but must be correct
	for id, owner := range p.Nodes {
		for _, line := range remote(routerMAC(id), owner) {
			routers[line] = owner != h
		}
	}
	for _, line := range entries {
		if !routers[line] {
			got = append(got, line)
		}
	}
	return compare(h.Name(), want, got), nil
}

// readFDB returns one line for each FDB entry in a network's namespace, except for the interfaces'
// own addresses.
func readFDB(path string) (lines []string, err error) {
	err = inNetlink(path, func(fd int) error {
		vxlan, err := unix.NewIfreq("vxlan0")
		if err != nil {
			return err
		}
		if err := unix.IoctlIfreq(fd, unix.SIOCGIFINDEX, vxlan); err != nil {
			return fmt.Errorf("failed to find vxlan0: %w", err)
		}
		return dump(fd, unix.RTM_GETNEIGH, unix.AF_BRIDGE, unix.SizeofNdMsg, func(m []byte) {
			index, state := binary.NativeEndian.Uint32(m[4:]), binary.NativeEndian.Uint16(m[8:])
			attrs := attributes(m[unix.SizeofNdMsg:])
			mac := net.HardwareAddr(attrs[unix.NDA_LLADDR]).String()
			switch dst, ok := netip.AddrFromSlice(attrs[unix.NDA_DST]); {
			case ok:
				lines = append(lines, mac+" to "+dst.String())
			case attrs[unix.NDA_MASTER] == nil || state&unix.NUD_PERMANENT != 0:
			case index == vxlan.Uint32():
				lines = append(lines, mac+" by vxlan0")
			default:
				lines = append(lines, mac+" by a local port")
			}
		})
	})
	return lines, err
}

// inNetlink calls fn with an rtnetlink socket in the network namespace at path.
func inNetlink(path string, fn func(fd int) error) error {
	var fd int
	err := lab.InNetNS(path, func() (err error) {
		fd, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
		return err
	})
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return fn(fd)
}

// dump sends a dump request whose header has the given size and address family, and calls each
// with the payload of every response. See rtnetlink(7).
func dump(fd int, kind uint16, family byte, size int, each func(payload []byte)) error {
	request := make([]byte, unix.SizeofNlMsghdr+size)
	binary.NativeEndian.PutUint32(request, uint32(len(request)))
	binary.NativeEndian.PutUint16(request[4:], kind)
	binary.NativeEndian.PutUint16(request[6:], unix.NLM_F_REQUEST|unix.NLM_F_DUMP)
	request[unix.SizeofNlMsghdr] = family
	if _, err := unix.Write(fd, request); err != nil {
		return err
	}
	buf := make([]byte, 32<<10)
	for {
		n, err := unix.Read(fd, buf)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return err
		}
		messages, err := syscall.ParseNetlinkMessage(buf[:n])
		if err != nil {
			return err
		}
		for _, m := range messages {
			if m.Header.Type == unix.NLMSG_DONE || m.Header.Type == unix.NLMSG_ERROR {
				if code := int32(binary.NativeEndian.Uint32(m.Data)); code < 0 {
					return unix.Errno(-code)
				}
				return nil
			}
			each(m.Data)
		}
	}
}

// attributes returns the values of netlink attributes by type.
func attributes(b []byte) map[uint16][]byte {
	values := map[uint16][]byte{}
	for len(b) >= unix.SizeofRtAttr {
		n := int(binary.NativeEndian.Uint16(b))
		if n < unix.SizeofRtAttr || n > len(b) {
			break
		}
		values[binary.NativeEndian.Uint16(b[2:])] = b[unix.SizeofRtAttr:n]
		b = b[min(len(b), (n+3)&^3):]
	}
	return values
}
