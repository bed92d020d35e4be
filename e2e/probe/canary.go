//go:build linux

package probe

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// CanaryWorkload describes where a canary runs: an interface in a workload's namespace, its
// network, and the addresses to send to.
type CanaryWorkload struct {
	NS, Dev, Network string
	To               []netip.Addr
}

// CanaryResult is the result for one workload. Own counts received frames marked with its own
// network, and Foreign those marked with other networks, by network.
type CanaryResult struct {
	CanaryWorkload
	Own     int
	Foreign map[string]int
}

const (
	canaryPort     = 7979
	canaryInterval = 20 * time.Millisecond
)

var canaryText = regexp.MustCompile(`heddle-canary<([^>]*)>`)

// canary WORKLOADS: tests isolation between networks. From each CanaryWorkload of the JSON list, it
// sends packets marked with the network's name and counts the marks on received frames, until
// SIGINT. It prints a line once all sockets are listening, and finally a JSON list of CanaryResult.
func canary(args []string) error {
	if len(args) != 1 {
		return errors.New("usage: canary WORKLOADS")
	}
	var workloads []CanaryWorkload
	if err := json.Unmarshal([]byte(args[0]), &workloads); err != nil {
		return err
	}
	stop, cancel := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer cancel()
	results := make([]CanaryResult, len(workloads))
	errs := make([]error, len(workloads))
	var all sync.WaitGroup
	for i, c := range workloads {
		results[i] = CanaryResult{CanaryWorkload: c, Foreign: map[string]int{}}
		sock, senders, err := c.open()
		if err != nil {
			return fmt.Errorf("canary in %s: %w", c.NS, err)
		}
		all.Go(func() { sendCanaries(stop, c, senders) })
		all.Go(func() {
			errs[i] = sock.each(stop, func(frame []byte, outgoing bool) {
				if !outgoing {
					results[i].count(frame)
				}
			})
		})
	}
	fmt.Println("listening")
	all.Wait()
	return errors.Join(errors.Join(errs...), json.NewEncoder(os.Stdout).Encode(results))
}

// count records the network marks in a frame.
func (s *CanaryResult) count(frame []byte) {
	for _, m := range canaryText.FindAllSubmatch(frame, -1) {
		if name := string(m[1]); name != s.Network {
			s.Foreign[name]++
		} else {
			s.Own++
		}
	}
}

// open opens a packet socket and one UDP socket per address family in the workload's namespace. The
// key of senders is true for IPv4.
func (c CanaryWorkload) open() (sock packetSocket, senders map[bool]net.PacketConn, err error) {
	senders = map[bool]net.PacketConn{}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		var f *os.File
		if f, err = os.Open(c.NS); err != nil {
			return
		}
		defer f.Close()
		if err = unix.Setns(int(f.Fd()), unix.CLONE_NEWNET); err != nil {
			return
		}
		if sock, err = openPacketSocket(c.Dev); err != nil {
			return
		}
		bound := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
			_ = raw.Control(func(fd uintptr) { err = unix.BindToDevice(int(fd), c.Dev) })
			return err
		}}
		for _, v4 := range []bool{true, false} {
			if senders[v4], err = bound.ListenPacket(context.Background(), map[bool]string{
				true: "udp4", false: "udp6",
			}[v4], fmt.Sprintf(":%d", canaryPort)); err != nil {
				return
			}
		}
	}()
	<-done
	return sock, senders, err
}

func sendCanaries(stop context.Context, c CanaryWorkload, senders map[bool]net.PacketConn) {
	text := []byte("heddle-canary<" + c.Network + ">")
	tick := time.NewTicker(canaryInterval)
	defer tick.Stop()
	for {
		for _, to := range c.To {
			// A packet that cannot be sent cannot leak either.
			_, _ = senders[to.Is4()].WriteTo(text, &net.UDPAddr{IP: to.AsSlice(), Port: canaryPort})
		}
		select {
		case <-tick.C:
		case <-stop.Done():
			return
		}
	}
}
