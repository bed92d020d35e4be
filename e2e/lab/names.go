//go:build linux

package lab

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"

	"golang.org/x/net/dns/dnsmessage"
)

// nameServer is the DNS server on the switch, which the hosts' resolv.conf names. It starts with the
// first name. Until then, the switch refuses queries.
type nameServer struct {
	mu    sync.Mutex
	conn  net.PacketConn
	addrs map[string][]netip.Addr // by lower-case name with the final dot
	texts map[string][]string     // likewise
}

// SetName makes a DNS name, such as home.test, resolve to addrs on every host that reaches the
// switch. Without addrs, the name no longer exists.
func (l *Lab) SetName(name string, addrs ...netip.Addr) error {
	s := &l.names
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == nil {
		if err := ipBatch(l.sw, fmt.Sprintf("route replace %s dev br0\n", cloudSubnet)); err != nil {
			return err
		}
		if err := inNetNS(l.sw, func() (err error) {
			s.conn, err = net.ListenPacket("udp", "[::]:53")
			return err
		}); err != nil {
			return fmt.Errorf("lab: failed to start the DNS server: %w", err)
		}
		s.addrs = map[string][]netip.Addr{}
		go s.serve(s.conn)
	}

	s.addrs[strings.ToLower(name)+"."] = addrs
	return nil
}

// AddText adds a TXT record, which is served once SetName has started the server.
func (l *Lab) AddText(name, text string) {
	s := &l.names
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.texts == nil {
		s.texts = map[string][]string{}
	}
	key := strings.ToLower(name) + "."
	s.texts[key] = append(s.texts[key], text)
}

func (s *nameServer) serve(conn net.PacketConn) {
	for buf := make([]byte, 1500); ; {
		n, from, err := conn.ReadFrom(buf)
		if err != nil {
			return
		}
		var query dnsmessage.Message
		if query.Unpack(buf[:n]) != nil || len(query.Questions) != 1 {
			continue
		}
		if reply, err := s.answer(query).Pack(); err == nil {
			_, _ = conn.WriteTo(reply, from) // a failure is a lost packet
		}
	}
}

func (s *nameServer) answer(query dnsmessage.Message) *dnsmessage.Message {
	q := query.Questions[0]
	s.mu.Lock()
	name := strings.ToLower(q.Name.String())
	addrs, texts := s.addrs[name], s.texts[name]
	s.mu.Unlock()

	reply := &dnsmessage.Message{
		Header:    dnsmessage.Header{ID: query.ID, Response: true, Authoritative: true, RecursionAvailable: true},
		Questions: query.Questions,
	}
	if len(addrs)+len(texts) == 0 {
		reply.RCode = dnsmessage.RCodeNameError
	}
	header := dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}
	for _, a := range addrs {
		if a.Is4() && q.Type == dnsmessage.TypeA {
			reply.Answers = append(reply.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: a.As4()}})
		} else if a.Is6() && q.Type == dnsmessage.TypeAAAA {
			reply.Answers = append(reply.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AAAAResource{AAAA: a.As16()}})
		}
	}
	if q.Type == dnsmessage.TypeTXT {
		for _, text := range texts {
			reply.Answers = append(reply.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.TXTResource{TXT: []string{text}}})
		}
	}
	return reply
}

// close releases the socket, which would otherwise keep the switch's namespace alive.
func (s *nameServer) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil {
		s.conn.Close()
	}
}
