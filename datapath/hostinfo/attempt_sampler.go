package hostinfo

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/afpacket"
)

// AttemptSampler finds out how the TCP connections that a workload opens to others end. It does nothing
// between two drains, and is not safe for concurrent use.
type AttemptSampler interface {
	// Drain returns the attempts that have ended since the last call, the most repeated destination first.
	// For a busy workload, the counts are estimates from a part of its attempts. After an error, the
	// sampler must be closed.
	Drain() ([]datapath.Attempts, error)
	// Close releases the namespace. It blocks for some milliseconds.
	Close() error
}

const (
	attemptQueueBytes = 512 << 10 // the kernel doubles it, which is enough for about 1,000 packets
	// maxAttemptDrain is more than a queue holds, so a drain reads all that was there when it began.
	maxAttemptDrain = 4096
)

// attemptSampler has a queue for each direction. A flood of SYNs then cannot displace an answer, so their
// lack of answers is certain.
type attemptSampler struct {
	host           *Host
	ns             datapath.NS
	sent, received packetQueue
	thinning       thinning
	table          attemptTable
}

// SampleAttempts starts an AttemptSampler on all links of a namespace.
func (h *Host) SampleAttempts(ns datapath.NS) (AttemptSampler, error) {
	s := &attemptSampler{host: h, ns: ns}
	config := func(isOutgoing bool) afpacket.Config {
		return afpacket.Config{Filter: handshakeFilter(isOutgoing, thinning{}), IncomingOnly: !isOutgoing, Timestamps: true}
	}

	// Answers come first, so that none is missed.
	err := h.resolver.Visit(ns, func() (err error) {
		if s.received, err = openPacketQueue(config(false), attemptQueueBytes); err != nil {
			return err
		}
		if s.sent, err = openPacketQueue(config(true), attemptQueueBytes); err != nil {
			return errors.Join(err, s.received.Close())
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("failed to sample the connections of namespace %s: %w", ns, err)
	}
	return s, nil
}

func (s *attemptSampler) Close() error {
	other := make(chan error, 1)
	go func() { other <- s.sent.Close() }() // both wait for the same grace period of the kernel
	return errors.Join(s.received.Close(), <-other)
}

func (s *attemptSampler) Drain() ([]datapath.Attempts, error) {
	// The answers are read first, so that the SYN of each is read too.
	began := time.Now()
	answers, lostAnswers, answersErr := readHandshakes(s.received, false)
	answersRead := time.Now()
	sent, lostSent, sentErr := readHandshakes(s.sent, true)
	own, addrsErr := s.ownAddrs()
	if err := errors.Join(answersErr, sentErr, addrsErr); err != nil {
		return nil, fmt.Errorf("failed to read the sampled connections of namespace %s: %w", s.ns, err)
	}

	r := reading{packets: slices.Concat(sent, answers), under: s.thinning, own: own, at: began}
	if lostAnswers > 0 {
		r.gap = gap{from: lastBefore(answers, began), until: answersRead}
	}
	counts := s.table.update(r)

	if next, isChanged := s.thinning.next(r.packets, lostAnswers+lostSent); isChanged {
		return counts, s.setThinning(next)
	}
	return counts, nil
}

// setThinning changes the filter for answers first, so that a new SYN cannot lose its answer to the old one.
func (s *attemptSampler) setThinning(t thinning) error {
	s.thinning = t
	err := errors.Join(handshakeFilter(false, t).Attach(int(s.received)), handshakeFilter(true, t).Attach(int(s.sent)))
	if err != nil {
		return fmt.Errorf("failed to filter the sampled connections of namespace %s: %w", s.ns, err)
	}
	return nil
}

// ownAddrs returns the namespace's present addresses. It fails once the workload has gone.
func (s *attemptSampler) ownAddrs() (own []netip.Addr, err error) {
	err = s.host.resolver.Visit(s.ns, func() error {
		addrs, err := net.InterfaceAddrs()
		for _, a := range addrs {
			if prefix, ok := a.(*net.IPNet); ok {
				addr, _ := netip.AddrFromSlice(prefix.IP)
				own = append(own, addr.Unmap())
			}
		}
		return err
	})
	return own, err
}

func readHandshakes(q packetQueue, isOutgoing bool) (packets []handshakePacket, missed int, err error) {
	missed, err = q.drain(handshakeSnapSize, maxAttemptDrain, func(packet []byte, from afpacket.Arrival) {
		if p, ok := parseHandshake(packet, isOutgoing); ok {
			p.at, p.isLoopback = from.At, from.LinkType == unix.ARPHRD_LOOPBACK
			packets = append(packets, p)
		}
	})
	return packets, missed, err
}

// lastBefore returns when the last of the packets arrived that were queued before a drain began. If the
// queue has overflowed, it has been full since then.
func lastBefore(packets []handshakePacket, began time.Time) (last time.Time) {
	for _, p := range packets {
		if p.at.Before(began) {
			last = p.at
		}
	}
	return last
}
