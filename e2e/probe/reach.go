//go:build linux

package probe

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// reach NAMESPACE=ADDR...: sends one ICMP echo request from each named namespace to its address,
// all at once, and prints those that were answered within a second.
func reach(args []string) error {
	errs := make([]error, len(args))
	answered := make([]bool, len(args))
	var all sync.WaitGroup
	for i, arg := range args {
		from, to, _ := strings.Cut(arg, "=")
		all.Go(func() { answered[i], errs[i] = reaches(from, to) })
	}
	all.Wait()
	for i, arg := range args {
		if answered[i] {
			fmt.Println(arg)
		}
	}
	return errors.Join(errs...)
}

func reaches(from, to string) (bool, error) {
	addr, err := netip.ParseAddr(to)
	if err != nil {
		return false, err
	}
	p, err := dialIn("/run/netns/"+from, addr)
	if err != nil || p == nil {
		return false, err
	}
	defer p.conn.Close()
	p.run(context.Background(), 1, time.Second, time.Second)
	return !p.answered[0].IsZero(), nil
}

// dialIn opens an ICMP socket in a namespace. It returns nil if there is no route to the address.
func dialIn(namespace string, addr netip.Addr) (p *pinger, err error) {
	ns, err := os.Open(namespace)
	if err != nil {
		return nil, err
	}
	defer ns.Close()
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if err = unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			return
		}
		var blocked error
		if p, blocked = dialEcho(addr); blocked != nil {
			p = nil
		}
	}()
	<-done
	return p, err
}
