package wireguard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
)

// Run serves the TUN device that this process inherited, until the device or its control socket is
// deleted or ctx is done.
func Run(ctx context.Context, log *slog.Logger) error {
	ready := os.NewFile(readyFD, "ready")
	defer ready.Close()
	unix.CloseOnExec(tunFD)
	unix.CloseOnExec(readyFD)

	err := runDevice(ctx, log, ready)
	if err != nil {
		fmt.Fprint(ready, err) // read only if the parent is still waiting
	}
	return err
}

func runDevice(ctx context.Context, log *slog.Logger, ready *os.File) error {
	bind := watchedBind{Bind: fragmentingBind{newDualStackBind()}, backlog: &backlog{}}
	link, err := openTunnel(bind.backlog, log)
	if err != nil {
		return err
	}
	name, err := link.Name()
	if err != nil {
		return err
	}
	log = log.With("device", name)

	control, err := ipc.UAPIOpen(name)
	if err != nil {
		return fmt.Errorf("failed to open the control socket of %s: %w", name, err)
	}
	listener, err := ipc.UAPIListen(name, control)
	if err != nil {
		return fmt.Errorf("failed to listen on the control socket of %s: %w", name, err)
	}
	defer listener.Close()

	dev := device.NewDevice(link, bind, deviceLogger(log, name))
	defer dev.Close() // release the ports before the control socket disappears
	if err := dev.Up(); err != nil {
		return fmt.Errorf("failed to bring up %s: %w", name, err)
	}

	acceptErr := make(chan error, 1)
	go func() { acceptErr <- serve(listener, dev, link) }()
	if _, err := fmt.Fprint(ready, readyMessage); err != nil {
		return fmt.Errorf("failed to report that %s is ready: %w", name, err)
	}
	ready.Close()

	select {
	case <-ctx.Done():
	case <-dev.Wait():
	case err := <-acceptErr:
		log.Error("failed to accept on the control socket", "err", err)
	}
	return nil
}

// deviceLogger passes the errors of wireguard-go to log.
func deviceLogger(log *slog.Logger, name string) *device.Logger {
	return &device.Logger{
		Verbosef: keepOneHandshakeWorker,
		Errorf: func(format string, args ...any) {
			// Laptops and phones are often offline or unreachable, which is not an error of this node.
			if name == datapath.DeviceLink && strings.Contains(format, "Failed to send") {
				return
			}
			log.Error(fmt.Sprintf(format, args...))
		},
	}
}

// serve handles configuration requests.
func serve(l net.Listener, dev *device.Device, link *tunnel) error {
	for {
		c, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			dev.IpcHandle(c)
			link.refreshMTU()
		}()
	}
}

// tunnel is the TUN device, which is in a different namespace from this process.
type tunnel struct {
	tun.Device
	nsSocket int // a socket in its namespace
	mtu      atomic.Uint32
	events   chan tun.Event
}

func openTunnel(b *backlog, log *slog.Logger) (*tunnel, error) {
	ns, err := unix.IoctlRetInt(tunFD, unix.SIOCGSKNS)
	if err != nil {
		return nil, datapath.Errorf(datapath.Unsupported,
			"no TUN device was passed to this process (%w); the daemon runs this command if the kernel lacks WireGuard", err)
	}
	f := os.NewFile(uintptr(ns), "the namespace of the link")
	defer f.Close()

	t := &tunnel{events: make(chan tun.Event, 1)}
	err = netns.Do(f, func() (err error) {
		t.nsSocket, err = unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		return err
	})
	if err == nil {
		t.Device, err = openBatched(tunFD, tunnelOffloads, b, log)
	}
	if err != nil {
		return nil, fmt.Errorf("failed to open the TUN device: %w", err)
	}
	return t, nil
}

// MTU returns the device's MTU, or the last known one if the device is gone. Read reports the
// deletion.
func (t *tunnel) MTU() (int, error) {
	err := t.readMTU()
	if errors.Is(err, unix.ENODEV) {
		err = nil
	}
	return int(t.mtu.Load()), err
}

// readMTU reads the MTU in the device's namespace.
func (t *tunnel) readMTU() error {
	name, err := t.Name()
	if err != nil {
		return err
	}

	request, err := unix.NewIfreq(name)
	if err == nil {
		err = unix.IoctlIfreq(t.nsSocket, unix.SIOCGIFMTU, request)
	}
	if err != nil {
		return fmt.Errorf("failed to read the MTU of %s: %w", name, err)
	}
	t.mtu.Store(request.Uint32())
	return nil
}

// Events never reports the device going up or down. WireGuard always runs as if it were up, so that
// there is nothing to wait for when it comes up.
func (t *tunnel) Events() <-chan tun.Event { return t.events }

// refreshMTU makes wireguard-go read the MTU again.
func (t *tunnel) refreshMTU() {
	select {
	case t.events <- tun.EventMTUUpdate:
	default:
	}
}
