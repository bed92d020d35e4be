package kernel

import (
	"fmt"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ownListeners is how many namespaces of heddle's have a socket of their own for rtnetlink's
// notifications. For each notification the kernel looks at all such sockets of the machine: with
// 1,000 of them an entry takes ten times as long to write.
const ownListeners = 64

// sharedListener is one socket in the host's namespace that hears of all the further ones.
type sharedListener struct {
	socket *os.File
	raw    syscall.RawConn
	room   *notifications
	reader sync.WaitGroup

	mu       sync.Mutex          // held while a datagram is read and told
	watchers map[uint32]*watcher // by the host's number for their namespaces
	buf, oob []byte
	lost     bool
}

// share has a watcher told by the shared listener, until what it returns is called.
func (k *Kernel) share(w *watcher) (stop func(), err error) {
	host, err := k.hostNamespace()
	if err != nil {
		return nil, err
	}
	if host.shared == nil {
		if host.shared, err = k.listenShared(); err != nil {
			return nil, fmt.Errorf("watch namespaces: %w", err)
		}
	}
	id, err := host.Number(w.file)
	if err != nil {
		return nil, err
	}
	return host.shared.add(id, w), nil
}

func (k *Kernel) listenShared() (*sharedListener, error) {
	s, err := k.listenInAllNamespaces(unix.NETLINK_ROUTE, groups[unix.NETLINK_ROUTE]...)
	if err != nil {
		return nil, err
	}
	raw, _ := s.SyscallConn() // fails for no file that is open
	l := &sharedListener{
		socket: s, raw: raw, room: k.notifications, watchers: map[uint32]*watcher{},
		buf: make([]byte, netlink.NewsSize), oob: make([]byte, unix.CmsgSpace(4)),
	}
	l.reader.Go(func() {
		for raw.Read(l.next) == nil { // until it is closed
		}
	})
	return l, nil
}

func (l *sharedListener) close() {
	l.socket.Close()
	l.reader.Wait()
}

func (l *sharedListener) add(id uint32, w *watcher) (remove func()) {
	// What still waits may be of an earlier namespace with this number.
	const most = 1 << 17 // more than the socket holds
	_ = l.raw.Control(func(fd uintptr) {
		for i := 0; i < most && l.next(fd); i++ {
		}
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchers[id] = w
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.watchers[id] == w {
			delete(l.watchers, id)
		}
	}
}

// next passes on a datagram, and says whether there may be more. It tells of losses as
// watcher.read does.
func (l *sharedListener) next(fd uintptr) (more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, oobn, _, _, err := unix.Recvmsg(int(fd), l.buf, l.oob, 0)
	switch err {
	case nil:
		if id, has := numberOf(l.oob[:oobn]); has && l.watchers[id] != nil {
			messages, err := syscall.ParseNetlinkMessage(l.buf[:n])
			l.lost = l.lost || err != nil
			l.watchers[id].tell(messages)
		}
	case unix.ENOBUFS:
		l.lost = true
	case unix.EINTR:
	default:
		l.room.add(nil, l.lost)
		l.lost = false
		return false
	}
	return true
}
