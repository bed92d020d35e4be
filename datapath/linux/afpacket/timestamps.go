package afpacket

import (
	"cmp"
	"encoding/binary"
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// ReadTimestamped reads a frame from a socket that was opened with Config.Timestamps. It also returns
// when the frame arrived, with a reading of the monotonic clock.
func ReadTimestamped(socket *os.File, frame []byte) (n int, arrived time.Time, err error) {
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, arrived, err
	}

	control := make([]byte, stampSize)
	var controlSize int
	waitErr := raw.Read(func(fd uintptr) (done bool) {
		n, controlSize, _, _, err = unix.Recvmsg(int(fd), frame, control, 0)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = cmp.Or(waitErr, err); err != nil {
		return 0, arrived, err
	}

	arrived, ok := arrivalTime(control[:controlSize])
	if !ok {
		return 0, arrived, errors.New("frame has no timestamp; open the socket with Config.Timestamps")
	}
	return n, arrived, nil
}

// Arrival tells when and where a frame was seen.
type Arrival struct {
	At       time.Time // zero without Config.Timestamps
	LinkType uint16    // such as unix.ARPHRD_LOOPBACK
}

// ReadQueued reads a frame from a socket, or fails with EAGAIN if none is waiting.
func ReadQueued(fd int, frame []byte) (n int, a Arrival, err error) {
	control := make([]byte, stampSize)
	n, controlSize, _, from, err := unix.Recvmsg(fd, frame, control, unix.MSG_DONTWAIT)
	if err != nil {
		return 0, a, err
	}

	a.At, _ = arrivalTime(control[:controlSize])
	if link, ok := from.(*unix.SockaddrLinklayer); ok {
		a.LinkType = link.Hatype
	}
	return n, a, nil
}

// stampSize is the size of a timestamp, the only control message that Config can enable.
var stampSize = unix.CmsgSpace(binary.Size(unix.Timespec{}))

func arrivalTime(control []byte) (_ time.Time, ok bool) {
	var stamp unix.Timespec
	if len(control) != stampSize {
		return time.Time{}, false
	}
	if _, err := binary.Decode(control[unix.CmsgLen(0):], binary.NativeEndian, &stamp); err != nil {
		return time.Time{}, false
	}

	now := time.Now()
	age := max(now.Sub(time.Unix(stamp.Unix())), 0) // the clock may have been set back
	return now.Add(-age), true
}
