package rtnl

import (
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// offload is the pair of ethtool commands for a feature.
type offload struct{ get, set uint32 }

// costlyOffloads are the features that slow down VXLAN over kernel WireGuard, by the kind of link.
//
// WireGuard cannot segment tunneled packets, so it gets single segments, and would checksum and
// reallocate each. Without scatter-gather and checksum offload, segmentation does both in one pass.
// On receipt, WireGuard has already merged all that the VXLAN device's GRO could.
var costlyOffloads = map[datapath.Kind][]offload{
	datapath.WireGuard: {{unix.ETHTOOL_GSG, unix.ETHTOOL_SSG}, {unix.ETHTOOL_GTXCSUM, unix.ETHTOOL_STXCSUM}},
	datapath.VXLAN:     {{unix.ETHTOOL_GGRO, unix.ETHTOOL_SGRO}},
}

// enabledCostlyOffloads returns the features to turn off on a link. They only cost time, so one that
// cannot be read counts as off.
func (w *Writer) enabledCostlyOffloads(h *Conn, l datapath.Link) (enabled []offload) {
	tunnels := l.VXLAN.Underlay
	if l.Kind == datapath.WireGuard && l.Name != datapath.DeviceLink {
		tunnels = l.NS
	}
	if tunnels == (datapath.NS{}) {
		return nil
	}

	_ = netns.Visit(h.File, func() error {
		for _, o := range costlyOffloads[l.Kind] {
			if on, _ := ethtoolFlag(l.Name, o.get); on {
				enabled = append(enabled, o)
			}
		}
		return nil
	})
	if len(enabled) == 0 || !w.hasOnlyKernelWireGuard(tunnels) { // wireguard-go depends on them
		return nil
	}
	return enabled
}

func (w *Writer) hasOnlyKernelWireGuard(ns datapath.NS) bool {
	h, err := w.connTo(ns)
	if err != nil {
		return false
	}
	links, err := h.Links()
	return err == nil && !slices.ContainsFunc(links, func(l Link) bool { return l.userspace })
}

// HasCostlyOffloads reports whether SetLink would turn off a feature of a link in h.
func (w *Writer) HasCostlyOffloads(h *Conn, l datapath.Link) bool {
	return len(w.enabledCostlyOffloads(h, l)) > 0
}

func (w *Writer) disableCostlyOffloads(h *Conn, l datapath.Link) error {
	for _, o := range w.enabledCostlyOffloads(h, l) {
		err := netns.Visit(h.File, func() error {
			_, err := ethtoolFlag(l.Name, o.set)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// ethtoolFlag runs a command that reads a flag, or clears it.
func ethtoolFlag(link string, command uint32) (bool, error) {
	var value [8]byte // struct ethtool_value
	binary.NativeEndian.PutUint32(value[:], command)
	err := Ethtool(link, value[:])
	return binary.NativeEndian.Uint32(value[4:]) != 0, err
}

// Ethtool runs one SIOCETHTOOL command on a device in the calling thread's namespace.
func Ethtool(link string, command []byte) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("failed to open a socket for ethtool: %w", err)
	}
	defer unix.Close(fd)

	var req struct { // struct ifreq
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}
	copy(req.name[:unix.IFNAMSIZ-1], link)
	req.data = unsafe.Pointer(&command[0])

	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL,
		uintptr(unsafe.Pointer(&req)))
	runtime.KeepAlive(command)
	if errno != 0 {
		return fmt.Errorf("failed to access the offload features of %s: %w", link, errno)
	}
	return nil
}
