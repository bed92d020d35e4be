//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	requestInterval = 10 * time.Millisecond
	requestTimeout  = 5 * time.Second        // allows for two repetitions of a SYN, even with exponential backoff
	slowRequest     = 900 * time.Millisecond // just below TCP's first retransmission of a SYN
	cleanPeriod     = 10 * time.Second       // without a failed or slow request; it ends an outage
	outageLimit     = 20 * time.Second       // a longer outage counts as having no end
)

// serviceClient opens connections to a service at a fixed rate.
type serviceClient struct {
	name     string
	ns       string
	to       netip.AddrPort
	resolver netip.AddrPort // if valid, each request asks it for the address
	ports    chan uint16    // the free source ports, least recently used first

	mu       sync.Mutex
	finished []attempt
}

// attempt is one request, on a connection of its own.
type attempt struct {
	began   time.Time
	took    time.Duration
	port    uint16
	backend string
	err     error
}

func (a attempt) isAffected() bool { return a.err != nil || a.took > slowRequest }

// outage is what a fault did to a client's requests.
type outage struct {
	client string
	lasted time.Duration // until the last affected request began
	failed int
	ports  []uint16 // of the affected requests
}

func (s *serviceClient) usePorts(ports []uint16) {
	s.ports = make(chan uint16, len(ports))
	for _, port := range ports {
		s.ports <- port
	}
}

// run sends requests until ctx ends, and waits for their results.
func (s *serviceClient) run(ctx context.Context) {
	var pending sync.WaitGroup
	defer pending.Wait()
	for tick := time.Tick(requestInterval); ctx.Err() == nil; <-tick {
		port := <-s.ports
		pending.Go(func() {
			a := attempt{began: time.Now(), port: port}
			a.err = lab.InNetNS(s.ns, func() (err error) {
				a.backend, err = s.request(port, a.began.Add(requestTimeout))
				return err
			})
			a.took = time.Since(a.began)
			s.ports <- port

			s.mu.Lock()
			defer s.mu.Unlock()
			s.finished = append(s.finished, a)
		})
	}
}

func (s *serviceClient) request(port uint16, deadline time.Time) (backend string, err error) {
	addr := s.to.Addr()
	if s.resolver.IsValid() {
		if addr, err = firstAddress(s.resolver, "tasks.web.heddle.internal.", deadline); err != nil {
			return "", err
		}
	}

	dialer := net.Dialer{Deadline: deadline, LocalAddr: &net.TCPAddr{Port: int(port)}}
	conn, err := dialer.Dial("tcp4", netip.AddrPortFrom(addr, s.to.Port()).String())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.(*net.TCPConn).SetLinger(0) // frees the port at once
	_ = conn.SetDeadline(deadline)
	reply, err := io.ReadAll(conn)
	return string(reply), err
}

// firstAddress does not use Go's resolver, which sorts the answers.
func firstAddress(server netip.AddrPort, name string, deadline time.Time) (netip.Addr, error) {
	message := dnsmessage.Message{Questions: []dnsmessage.Question{
		{Name: dnsmessage.MustNewName(name), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET},
	}}
	query, err := message.Pack()
	if err != nil {
		return netip.Addr{}, err
	}
	conn, err := net.Dial("udp4", server.String())
	if err != nil {
		return netip.Addr{}, err
	}
	defer conn.Close()
	_ = conn.SetDeadline(deadline)
	if _, err := conn.Write(query); err != nil {
		return netip.Addr{}, err
	}

	reply := make([]byte, 512)
	n, err := conn.Read(reply)
	if err != nil {
		return netip.Addr{}, err
	}
	if err := message.Unpack(reply[:n]); err != nil {
		return netip.Addr{}, err
	}
	for _, answer := range message.Answers {
		if a, ok := answer.Body.(*dnsmessage.AResource); ok {
			return netip.AddrFrom4(a.A), nil
		}
	}
	return netip.Addr{}, fmt.Errorf("%s has no address: %v", name, message.RCode)
}

func (s *serviceClient) finishedAfter(t time.Time) []attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.finished), func(a attempt) bool { return a.began.Add(a.took).Before(t) })
}

func (s *serviceClient) outageSince(fault time.Time) outage {
	o := outage{client: s.name}
	for _, a := range s.finishedAfter(fault) {
		if a.isAffected() {
			o.lasted, o.ports = max(o.lasted, a.began.Sub(fault)), append(o.ports, a.port)
		}
		if a.err != nil {
			o.failed++
		}
	}
	return o
}

// awaitSteady waits for a period in which each client reaches every backend, and no request is
// affected. Its length is random, so that faults come at any time between two probes.
func awaitSteady(ctx context.Context, clients []*serviceClient) error {
	return cluster.Eventually(ctx, time.Minute, func(ctx context.Context) error {
		since := time.Now()
		if err := sleepUntil(ctx, time.After(requestTimeout+rand.N(time.Second))); err != nil {
			return err
		}
		for _, s := range clients {
			reached := map[string]bool{}
			for _, a := range s.finishedAfter(since) {
				if a.isAffected() {
					return fmt.Errorf("%s: without a fault, a request took %s with the error %v", s.name, a.took, a.err)
				}
				reached[a.backend] = true
			}
			if len(reached) != failoverBackends {
				return fmt.Errorf("%s: reached %d of %d backends", s.name, len(reached), failoverBackends)
			}
		}
		return nil
	})
}

// observeOutages runs the clients and calls inject, which returns the time of its fault. It returns
// when each client has recovered or exceeded the limit.
func observeOutages(ctx context.Context, clients []*serviceClient, inject func() (time.Time, error)) ([]outage, error) {
	ctx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	for _, s := range clients {
		running.Go(func() { s.run(ctx) })
	}
	fault, err := inject()
	if err != nil {
		return nil, err
	}

	for {
		if err := sleepUntil(ctx, time.After(time.Second/2)); err != nil {
			return nil, err
		}
		known := time.Since(fault) - requestTimeout // later requests may still fail
		var outages []outage
		for _, s := range clients {
			if o := s.outageSince(fault); o.lasted > outageLimit || known > o.lasted+cleanPeriod {
				outages = append(outages, o)
			}
		}
		if len(outages) == len(clients) {
			return outages, nil
		}
	}
}
