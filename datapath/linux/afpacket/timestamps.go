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

	var stamp unix.Timespec
	var controlSize int
	control := make([]byte, unix.CmsgSpace(binary.Size(stamp)))
	waitErr := raw.Read(func(fd uintptr) (done bool) {
		n, controlSize, _, _, err = unix.Recvmsg(int(fd), frame, control, 0)
		return !errors.Is(err, unix.EAGAIN)
	})
	if err = cmp.Or(waitErr, err); err != nil {
		return 0, arrived, err
	}

	// The timestamp is the only control message that Config can enable.
	if controlSize != len(control) {
		return 0, arrived, errors.New("frame has no timestamp; open the socket with Config.Timestamps")
	}
	if _, err := binary.Decode(control[unix.CmsgLen(0):], binary.NativeEndian, &stamp); err != nil {
		return 0, arrived, err
	}

	now := time.Now()
	age := max(now.Sub(time.Unix(stamp.Unix())), 0) // the clock may have been set back
	return n, now.Add(-age), nil
}
