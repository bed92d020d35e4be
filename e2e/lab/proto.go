//go:build linux

package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// The lab and a host's init process communicate over a SOCK_SEQPACKET pair, with one JSON object
// per packet. The lab sends a setup followed by requests, and the init process sends events. The
// host exits when either end closes.

type setup struct {
	Name     string     `json:"name"`
	Data     string     `json:"data"`     // directory that becomes /var/lib/heddle
	Hosts    string     `json:"hosts"`    // content of /etc/hosts
	Resolver netip.Addr `json:"resolver"` // the name server in /etc/resolv.conf
	Bin      string     `json:"bin"`      // see Config
	Path     string     `json:"path"`     // PATH
	Env      []string   `json:"env"`      // further environment variables

	DockerPrefix string `json:"dockerPrefix"`
	InMemory     bool   `json:"inMemory"` // /var/lib/heddle is a tmpfs instead of Data
}

// request starts a process, whose standard input, output and error are attached as descriptors, or
// sends a signal.
type request struct {
	ID         int           `json:"id"`
	Args       []string      `json:"args,omitempty"`
	Env        []string      `json:"env,omitempty"`
	Notify     bool          `json:"notify,omitempty"`
	Restart    time.Duration `json:"restart,omitempty"`
	Foreground bool          `json:"foreground,omitempty"`

	Signal unix.Signal `json:"signal,omitempty"`
	Group  bool        `json:"group,omitempty"` // signal its process group
	Final  bool        `json:"final,omitempty"` // no restart after this

	DropFDs bool `json:"dropFDs,omitempty"` // empty the descriptor store before the process starts
}

// event reports a state change of the process with the given ID. ID 0 is the host itself.
type event struct {
	ID     int         `json:"id"`
	What   eventKind   `json:"what"`
	PID    int         `json:"pid,omitempty"` // in the host's PID namespace
	Code   int         `json:"code,omitempty"`
	Signal unix.Signal `json:"signal,omitempty"`
	Err    string      `json:"err,omitempty"`
	Denied bool        `json:"denied,omitempty"` // Err is a lack of privileges
}

type eventKind string

const (
	up      eventKind = "up"      // the host is ready for requests
	started eventKind = "started" // again after each restart
	ready   eventKind = "ready"   // READY=1 was received on NOTIFY_SOCKET
	exited  eventKind = "exited"  // and will not be restarted
	failed  eventKind = "failed"  // the process or host could not be started
)

const maxPacket = 128 << 10

func send(c *net.UnixConn, v any, files ...*os.File) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(b) > maxPacket {
		return fmt.Errorf("a message of %d bytes is too long for the host's control socket", len(b))
	}
	var oob []byte
	if len(files) > 0 {
		fds := make([]int, len(files))
		for i, f := range files {
			fds[i] = int(f.Fd())
		}
		oob = unix.UnixRights(fds...)
	}
	_, _, err = c.WriteMsgUnix(b, oob, nil)
	return err
}

// receive reads one message and the descriptors that came with it. buf is its scratch space.
func receive(c *net.UnixConn, buf []byte, v any) (fds []int, err error) {
	oob := make([]byte, unix.CmsgSpace(3*4))
	n, on, _, _, err := c.ReadMsgUnix(buf, oob)
	if err != nil {
		return nil, err
	}
	if msgs, err := unix.ParseSocketControlMessage(oob[:on]); err == nil {
		for i := range msgs {
			if f, err := unix.ParseUnixRights(&msgs[i]); err == nil {
				fds = append(fds, f...)
			}
		}
	}
	for _, fd := range fds {
		unix.CloseOnExec(fd)
	}
	return fds, json.Unmarshal(buf[:n], v)
}

// controlPair creates the control socket pair. The second end is for the child.
func controlPair() (*net.UnixConn, *os.File, error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	mine, err := controlConn(os.NewFile(uintptr(fds[0]), "control"))
	return mine, os.NewFile(uintptr(fds[1]), "control"), err
}

func controlConn(f *os.File) (*net.UnixConn, error) {
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	u, ok := c.(*net.UnixConn)
	if !ok {
		return nil, errors.New("the control descriptor is not a Unix socket")
	}
	return u, nil
}
