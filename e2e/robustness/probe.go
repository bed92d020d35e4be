//go:build linux

package robustness

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/robustness/model"
)

// target is a path with real addresses.
type target struct {
	model.Path
	from    *station
	source  netip.Addr // to bind, if valid
	ports   *portCycle // to bind, or nil
	to      netip.AddrPort
	payload string

	question string       // the name of a lookup
	answer   netip.Addr   // which must be among its answers, if valid
	unwanted []netip.Addr // which must not
}

// resendInterval is how long a UDP client waits for a reply before it asks again.
const resendInterval = 500 * time.Millisecond

// try uses the path once. It returns who received the message, and an error unless a reply came.
func (t target) try(ctx context.Context, patience time.Duration) ([]delivery, error) {
	conn, deliveries, err := t.open(ctx, patience)
	if err == nil {
		conn.Close()
	}
	return deliveries, err
}

// open is like try, but leaves the socket open if there is no error.
func (t target) open(ctx context.Context, patience time.Duration) (*os.File, []delivery, error) {
	kind := unix.SOCK_DGRAM
	if t.Port == model.TCP {
		kind = unix.SOCK_STREAM
	}
	conn, err := t.from.dial(kind, t.source, t.ports, t.to)
	if err != nil {
		return nil, nil, err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	id, collect := t.from.inbox.expect()
	message := fmt.Sprintf("%d %s\n", id, t.payload)
	switch {
	case t.Route == model.Lookup:
		err = t.lookUp(conn, patience)
	case t.Port == model.TCP:
		err = exchangeStream(conn, message, patience)
	default:
		_, err = exchangeDatagram(conn, []byte(message), patience)
	}
	if err != nil {
		conn.Close()
	}
	return conn, collect(), err
}

func exchangeStream(conn *os.File, message string, patience time.Duration) error {
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		return err
	}
	if _, err := conn.WriteString(message); err != nil {
		return err
	}

	reply := make([]byte, len(message))
	if _, err := io.ReadFull(conn, reply); err != nil {
		return err
	}
	if string(reply) != message {
		return fmt.Errorf("sent %.40q, and received %.40q", message, reply)
	}
	return nil
}

func exchangeDatagram(conn *os.File, message []byte, patience time.Duration) ([]byte, error) {
	reply := make([]byte, 1232)
	for end := time.Now().Add(patience); ; {
		if _, err := conn.Write(message); err != nil {
			return nil, err
		}
		if err := conn.SetReadDeadline(time.Now().Add(min(resendInterval, patience))); err != nil {
			return nil, err
		}

		n, err := conn.Read(reply)
		if !errors.Is(err, os.ErrDeadlineExceeded) || time.Now().After(end) {
			return reply[:n], err
		}
	}
}

func (t target) lookUp(conn *os.File, patience time.Duration) error {
	message := dnsmessage.Message{
		Header:    dnsmessage.Header{ID: 1, RecursionDesired: true},
		Questions: []dnsmessage.Question{{Name: dnsmessage.MustNewName(t.question), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}},
	}
	query, err := message.Pack()
	if err != nil {
		return err
	}
	reply, err := exchangeDatagram(conn, query, patience)
	if err != nil {
		return err
	}
	if err := message.Unpack(reply); err != nil {
		return err
	}

	var addrs []netip.Addr
	for _, answer := range message.Answers {
		if a, ok := answer.Body.(*dnsmessage.AResource); ok {
			addrs = append(addrs, netip.AddrFrom4(a.A))
		}
	}
	if len(addrs) == 0 || t.answer.IsValid() && !slices.Contains(addrs, t.answer) {
		return fmt.Errorf("%s gives %v with %v, want %v", t.question, addrs, message.RCode, t.answer)
	}
	if slices.ContainsFunc(addrs, func(a netip.Addr) bool { return slices.Contains(t.unwanted, a) }) {
		return fmt.Errorf("%s gives %v, want none of %v", t.question, addrs, t.unwanted)
	}
	return nil
}
