//go:build linux

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
)

const (
	natRoundTrip = 40 * time.Millisecond // between any two sites, so a relayed request takes twice as long
	echoInterval = 10 * time.Millisecond
	echoLimit    = 45 * time.Second // a longer wait is recorded as this
	steadyEchoes = 100              // replies that end a run
)

// echoes is the result of a run of UDP requests.
type echoes struct {
	first, direct time.Duration // until the first reply, and the first one that was not relayed
	silence       time.Duration // the longest time without a reply
	lost          int           // of the requests that were sent before the last answered one
}

// echo sends requests over a path and calls event, unless it is nil, after the first steadyEchoes
// replies. It ends after as many replies to later requests, of which only the direct ones count if
// untilDirect is set.
func (w netPath) echo(ctx context.Context, untilDirect bool, event func() error) (e echoes, err error) {
	out, in, err := w.echoSockets()
	if err != nil {
		return e, err
	}
	defer out.Close()
	defer in.Close()
	begin := time.Now()
	ctx, cancel := context.WithTimeout(ctx, echoLimit)
	defer cancel()
	context.AfterFunc(ctx, func() { out.Close() })
	go func() {
		tick := time.NewTicker(echoInterval)
		defer tick.Stop()
		for n := uint32(1); ctx.Err() == nil; n++ {
			request := binary.BigEndian.AppendUint64(nil, uint64(time.Since(begin)))
			_, _ = out.Write(binary.BigEndian.AppendUint32(request, n)) // a failure counts as loss
			<-tick.C
		}
	}()
	e.first, e.direct = echoLimit, echoLimit
	var last, eventAt time.Duration
	var replies, highest, counted int
	happened := make(chan error, 1)
	for b := make([]byte, 12); counted < steadyEchoes; {
		_, err := out.Read(b)
		now := time.Since(begin)
		if err != nil && !errors.Is(err, net.ErrClosed) {
			continue
		}
		if e.silence = max(e.silence, now-last); err != nil {
			break
		}
		sent := time.Duration(binary.BigEndian.Uint64(b))
		direct := now-sent < natRoundTrip*7/4
		last, replies, highest = now, replies+1, max(highest, int(binary.BigEndian.Uint32(b[8:])))
		e.first, e.lost = min(e.first, now), highest-replies
		if direct {
			e.direct = min(e.direct, now)
		}
		switch {
		case event != nil && replies == steadyEchoes:
			eventAt, e.silence = now, 0
			go func() { happened <- event() }()
		case event != nil && (eventAt == 0 || len(happened) == 0):
		case sent > eventAt && (direct || !untilDirect):
			counted++
		}
	}
	switch {
	case eventAt != 0:
		return e, <-happened
	case event != nil:
		return e, errors.New("the path did not work before the fault")
	}
	return e, nil
}

// echoSockets returns a connected client socket, and the socket of a running echo server.
func (w netPath) echoSockets() (out, in *net.UDPConn, err error) {
	at := net.UDPAddrFromAddrPort(netip.AddrPortFrom(w.addr[ipv4], flowPort))
	if err := lab.InNetNS(w.to, func() (err error) { in, err = net.ListenUDP("udp4", at); return err }); err != nil {
		return nil, nil, err
	}
	if err := lab.InNetNS(w.from, func() (err error) { out, err = net.DialUDP("udp4", nil, at); return err }); err != nil {
		in.Close()
		return nil, nil, err
	}
	go func() {
		b := make([]byte, 64)
		for n, from, err := in.ReadFromUDP(b); err == nil; n, from, err = in.ReadFromUDP(b) {
			_, _ = in.WriteToUDP(b[:n], from)
		}
	}()
	return out, in, nil
}
