package kernel

import (
	"fmt"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netlink"
)

// ownListeners is how many of heddle's namespaces get their own socket for rtnetlink notifications.
// The kernel visits every such socket on the machine for each notification, so with 1,000 of them
// an entry takes ten times as long to write.
const ownListeners = 64

// sharedListener is one socket in the host's namespace that serves all namespaces beyond the first
// ownListeners.
type sharedListener struct {
	socket *os.File
	raw    syscall.RawConn
	queue  *notifications
	reader sync.WaitGroup

	mu       sync.Mutex          // held while a datagram is read and dispatched
	watchers map[uint32]*watcher // by namespace ID
	buf, oob []byte
	lost     bool
}

// share subscribes a watcher to the shared listener until stop is called.
func (k *Kernel) share(w *watcher) (stop func(), err error) {
	host, err := k.hostNamespace()
	if err != nil {
		return nil, err
	}
	if host.shared == nil {
		if host.shared, err = k.listenShared(); err != nil {
			return nil, fmt.Errorf("failed to watch namespaces: %w", err)
		}
	}

	id, err := host.AssignNSID(w.file)
	if err != nil {
		return nil, err
	}
	return host.shared.add(id, w), nil
}

func (k *Kernel) listenShared() (*sharedListener, error) {
	socket, err := k.listenInAllNamespaces(unix.NETLINK_ROUTE, multicastGroups[unix.NETLINK_ROUTE]...)
	if err != nil {
		return nil, err
	}

	raw, _ := socket.SyscallConn() // cannot fail for an open file
	l := &sharedListener{
		socket:   socket,
		raw:      raw,
		queue:    k.notifications,
		watchers: map[uint32]*watcher{},
		buf:      make([]byte, netlink.MaxNotificationSize),
		oob:      make([]byte, unix.CmsgSpace(nsidSize)),
	}

	l.reader.Go(func() {
		for {
			if err := raw.Read(l.next); err != nil {
				return // closed
			}
		}
	})
	return l, nil
}

func (l *sharedListener) close() {
	l.socket.Close()
	l.reader.Wait()
}

// add passes the notifications of the namespace with the given ID to w until remove is called.
func (l *sharedListener) add(id uint32, w *watcher) (remove func()) {
	// Drain the socket first: queued messages may be from an earlier namespace with this ID.
	const maxDatagrams = 1 << 17 // more than the socket holds
	_ = l.raw.Control(func(fd uintptr) {
		for range maxDatagrams {
			if more := l.next(fd); !more {
				return
			}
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

// next dispatches one datagram and reports whether there may be more. Like netlink.Receive, it reports
// a loss once the socket has been empty.
func (l *sharedListener) next(fd uintptr) (more bool) {
	l.mu.Lock()
	defer l.mu.Unlock()

	n, oobn, _, _, err := unix.Recvmsg(int(fd), l.buf, l.oob, 0)
	switch err {
	case nil:
		if id, ok := nsidOf(l.oob[:oobn]); ok && l.watchers[id] != nil {
			messages, err := syscall.ParseNetlinkMessage(l.buf[:n])
			l.lost = l.lost || err != nil
			l.watchers[id].dispatch(messages)
		}
	case unix.ENOBUFS: // a second overrun shows that the socket has been empty
		l.queue.add(nil, l.lost)
		l.lost = true
	case unix.EINTR:
		return true
	default: // the socket is drained
		l.queue.add(nil, l.lost)
		l.lost = false
		return false
	}
	return true
}
