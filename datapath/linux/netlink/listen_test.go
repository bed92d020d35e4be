package netlink

import (
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/internal/testenv"
)

// Message types that the tests send.
const (
	msgFiller = unix.NLMSG_MIN_TYPE + iota
	msgChange
)

// listenWithSmallBuffer returns a listener in a new namespace, and a function that multicasts a
// message to it.
func listenWithSmallBuffer(t *testing.T) (socket *os.File, send func(msgType uint16)) {
	t.Helper()
	testenv.NeedNetworkNamespaces(t)

	const group = 1
	var sender int
	err := netns.Temporary(func() (err error) {
		if socket, err = Listen(unix.NETLINK_USERSOCK, group); err != nil {
			return err
		}
		sender, err = unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_USERSOCK)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		socket.Close()
		unix.Close(sender)
	})

	if err := unix.SetsockoptInt(int(socket.Fd()), unix.SOL_SOCKET, unix.SO_RCVBUF, 8<<10); err != nil {
		t.Fatal(err)
	}
	if err := socket.SetReadDeadline(time.Now().Add(testenv.Timeout)); err != nil {
		t.Fatal(err)
	}

	return socket, func(msgType uint16) {
		// The message is also addressed to the kernel, which has no socket for this protocol.
		to := &unix.SockaddrNetlink{Family: unix.AF_NETLINK, Groups: 1 << (group - 1)}
		err := unix.Sendto(sender, Request(msgType, 0, nil).AppendTo(nil, 0, 0), 0, to)
		if err != unix.ECONNREFUSED {
			t.Errorf("Sendto() = %v, want ECONNREFUSED", err)
		}
	}
}

// After an overrun, the kernel drops every notification until the socket is empty. A reader reloads
// its state when it hears of the loss, and must be notified of the next change.
func TestChangeAfterReportedLossArrives(t *testing.T) {
	socket, send := listenWithSmallBuffer(t)
	for range 1000 {
		send(msgFiller)
	}

	losses, arrived := 0, false
	onLoss := func() {
		losses++
		send(msgChange)
	}
	onMessages := func(messages []syscall.NetlinkMessage, _ []byte) {
		if messages[0].Header.Type == msgChange {
			arrived = true
			socket.Close()
		}
	}
	err := Receive(socket, onMessages, onLoss)

	if losses != 1 || !arrived {
		t.Errorf("%d losses were reported, want 1; the change arrived: %v; Receive() = %v", losses, arrived, err)
	}
}

// A flood that refills the socket before it is found empty does not hide the losses.
func TestLossIsReportedDuringFlood(t *testing.T) {
	socket, send := listenWithSmallBuffer(t)
	flood := func([]syscall.NetlinkMessage, []byte) {
		for range 100 {
			send(msgFiller)
		}
	}
	flood(nil, nil)

	reported := false
	err := Receive(socket, flood, func() {
		reported = true
		socket.Close()
	})
	if !reported {
		t.Errorf("no loss was reported; Receive() = %v", err)
	}
}
