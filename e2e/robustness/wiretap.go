//go:build linux

package robustness

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// Every message carries one of these texts. The first must never be readable between nodes.
const (
	secretPayload = "payload-of-an-encrypted-network"
	publicPayload = "payload-of-a-plain-network"
)

// wiretap reads every frame that crosses the switch.
type wiretap struct {
	socket   *os.File
	done     chan struct{}
	payloads atomic.Int64 // readable messages of either kind, which prove that it works
}

// openWiretap calls onLeak for the first frame in which a secret travels between nodes. Traffic
// with the external addresses is in the clear by nature.
func openWiretap(l *lab.Lab, external map[netip.Addr]bool, onLeak func(from, to netip.Addr)) (*wiretap, error) {
	var fd int
	allProtocols := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))
	if err := l.InSwitch(func() (err error) {
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, int(allProtocols))
		return err
	}); err != nil {
		return nil, fmt.Errorf("failed to capture on the switch: %w", err)
	}
	w := &wiretap{socket: os.NewFile(uintptr(fd), "switch"), done: make(chan struct{})}

	for _, option := range []struct{ level, name, value int }{
		{unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 32 << 20},
		{unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1}, // each frame has come in on some port
	} {
		if err := unix.SetsockoptInt(fd, option.level, option.name, option.value); err != nil {
			w.socket.Close()
			return nil, fmt.Errorf("failed to configure the capture: %w", err)
		}
	}

	go w.read(external, onLeak)
	return w, nil
}

func (w *wiretap) read(external map[netip.Addr]bool, onLeak func(from, to netip.Addr)) {
	defer close(w.done)
	for buf := make([]byte, 1<<16); ; {
		n, err := w.socket.Read(buf)
		if err != nil {
			return
		}
		packet := buf[:n]
		isSecret := bytes.Contains(packet, []byte(secretPayload))
		if !isSecret && !bytes.Contains(packet, []byte(publicPayload)) {
			continue
		}

		w.payloads.Add(1)
		from, to := addrsOf(packet)
		if isSecret && !external[from] && !external[to] {
			onLeak(from, to)
			return
		}
	}
}

// addrsOf returns the source and destination of an IP packet.
func addrsOf(packet []byte) (from, to netip.Addr) {
	if version := packet[0] >> 4; version == 6 {
		return netip.AddrFrom16([16]byte(packet[8:])), netip.AddrFrom16([16]byte(packet[24:]))
	}
	return netip.AddrFrom4([4]byte(packet[12:])), netip.AddrFrom4([4]byte(packet[16:]))
}

func (w *wiretap) close() {
	w.socket.Close()
	<-w.done
}
