// Package dns implements the DNS server for workloads (RFC 1034, 1035, 2782, 6891). It answers
// heddle's names from a zone.Table and forwards other queries to upstream resolvers.
//
// The caller provides the sockets, so the package never enters a network namespace.
package dns

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"strings"

	msg "github.com/miekg/dns"

	"github.com/heddle-net/heddle/overlay/dns/zone"
	"github.com/heddle-net/heddle/overlay/naming"
)

const (
	ttl         = 2 // in seconds
	negativeTTL = 1 // in seconds

	headerSize = 12   // in bytes
	udpSize    = 1232 // largest UDP reply, in bytes: it fits into the minimum IPv6 MTU
	maxTCP     = 1<<16 - 1
)

// outcome is the action to take for a query.
type outcome int

const (
	drop    outcome = iota // not a query; ignore it
	replied                // send the local reply
	forward                // forward it to the upstream
)

// query is a parsed DNS query.
type query struct {
	msg.Msg
	size   int  // largest reply that the client accepts, in bytes
	parent bool // the name is an empty non-terminal of heddle's, but is forwarded anyway
}

// answer returns the reply to a client's query, or the outcome if there is no local reply. Without
// EDNS, a UDP reply is limited to 512 bytes (RFC 1035).
func answer(client *zone.Client, raw []byte, udp bool) (reply []byte, q *query, action outcome) {
	if len(raw) < headerSize || raw[2]&0x80 != 0 {
		return nil, nil, drop
	}
	q = &query{size: maxTCP}
	if udp {
		q.size = msg.MinMsgSize
	}
	if !q.read(raw) {
		q.Id, q.Opcode, q.Question, q.Extra = binary.BigEndian.Uint16(raw), int(raw[2]>>3&0xf), nil,
			nil
		return q.empty(msg.RcodeFormatError), q, replied
	}
	if opt := q.IsEdns0(); opt != nil && udp {
		q.size = min(max(int(opt.UDPSize()), msg.MinMsgSize), udpSize)
	}
	r, action := q.resolve(client)
	if action != replied {
		return nil, q, action
	}
	return q.pack(r), q, replied
}

// read parses raw into q, and reports whether it is well-formed. It rejects messages with
// unexpected record counts without parsing them.
func (q *query) read(raw []byte) bool {
	count := func(i int) uint16 { return binary.BigEndian.Uint16(raw[4+2*i:]) }
	if raw[2]>>3&0xf != msg.OpcodeQuery {
		q.Id, q.Opcode = binary.BigEndian.Uint16(raw), int(raw[2]>>3&0xf)
		return true
	}
	if count(0) != 1 || count(1) != 0 || count(2) != 0 || count(3) > 2 {
		return false
	}
	return q.Unpack(raw) == nil && len(q.Question) == 1
}

// empty returns a packed reply with the given code and no records.
func (q *query) empty(code int) []byte {
	r := q.reply()
	r.Rcode = code
	return q.pack(r)
}

// reply returns a reply to q that has no records yet.
func (q *query) reply() *msg.Msg {
	r := &msg.Msg{MsgHdr: msg.MsgHdr{
		Id: q.Id, Response: true, Opcode: q.Opcode, RecursionDesired: q.RecursionDesired,
		RecursionAvailable: true, CheckingDisabled: q.CheckingDisabled,
	}, Compress: true, Question: q.Question}
	if opt := q.IsEdns0(); opt != nil {
		r.SetEdns0(udpSize, opt.Do())
	}
	return r
}

// pack encodes r, truncating it to the size that the client accepts.
func (q *query) pack(r *msg.Msg) []byte {
	b, err := r.Pack()
	if err == nil && len(b) > q.size {
		r.Truncate(q.size)
		b, err = r.Pack()
	}
	if err != nil { // a name from another source is invalid
		r.Rcode, r.Answer, r.Ns, r.Extra = msg.RcodeServerFailure, nil, nil, nil
		b, _ = r.Pack()
	}
	return b
}

// resolve builds the reply to a well-formed query.
func (q *query) resolve(client *zone.Client) (*msg.Msg, outcome) {
	r := q.reply()
	r.Rcode = msg.RcodeRefused
	if q.Opcode != msg.OpcodeQuery {
		r.Rcode = msg.RcodeNotImplemented
		return r, replied
	}
	if opt := q.IsEdns0(); opt != nil && opt.Version() != 0 {
		r.Rcode = msg.RcodeBadVers
		return r, replied
	}
	question := q.Question[0]
	if question.Qclass != msg.ClassINET && question.Qclass != msg.ClassANY ||
		question.Qtype == msg.TypeAXFR || question.Qtype == msg.TypeIXFR {
		return r, replied
	}
	name := strings.TrimSuffix(strings.ToLower(question.Name), ".")
	short, inDomain := naming.TrimDomain(name)
	r.Rcode, r.Authoritative = msg.RcodeSuccess, true
	local := q.fill(r, client, short)
	switch {
	case inDomain && len(r.Answer) == 0 && q.mustContinueSearch(client, short):
		r.Rcode = msg.RcodeNameError
	case local, short == "" && inDomain:
	case client.Partial() && (inDomain || mayBeOurs(client, name)):
		// The name may exist in a record that has not arrived yet.
		r.Rcode, r.Authoritative = msg.RcodeServerFailure, false
		return r, replied
	case !inDomain && client.Host: // the host has its own resolvers, and may be one itself
		r.Rcode, r.Authoritative = msg.RcodeRefused, false
		return r, replied
	case !inDomain && resolvesExternalNames(client):
		// A search tries the name without any domain last, so a single label cannot cut it short.
		q.parent = hasDescendants(client, short) && (!q.asksForAddress() || !strings.Contains(name, "."))
		return nil, forward
	case hasDescendants(client, short): // an empty non-terminal
	default: // also for workloads without egress: REFUSED makes some resolvers wait and retry
		r.Rcode = msg.RcodeNameError
	}
	if len(r.Answer) == 0 && inDomain {
		r.Ns = append(r.Ns, authority())
	}
	return r, replied
}

// mustContinueSearch reports whether an empty answer for a name in heddle's domain must be NXDOMAIN
// even if the name exists. musl tries its next search domain only after NXDOMAIN, so a name without
// any address would otherwise hide an external machine with the same short name (decision 77).
func (q *query) mustContinueSearch(client *zone.Client, short string) bool {
	if short == "" || !q.asksForAddress() || !resolvesExternalNames(client) || client.Partial() {
		return false
	}
	ips, _ := client.Addrs(short)
	return len(ips) == 0
}

func (q *query) asksForAddress() bool {
	kind := q.Question[0].Qtype
	return kind == msg.TypeA || kind == msg.TypeAAAA
}

// resolvesExternalNames reports whether the client's queries for other names are forwarded.
func resolvesExternalNames(client *zone.Client) bool {
	return !client.Host && (client.HasFallback || !client.Internal())
}

// hasDescendants reports whether any forward or reverse name of heddle's is below name.
func hasDescendants(client *zone.Client, name string) bool {
	p, ok := parseReversePrefix(name)
	return ok && client.Overlaps(p) || client.HasDescendants(name)
}

// mayBeOurs reports whether a name outside heddle's domain could be a workload or service name.
func mayBeOurs(client *zone.Client, name string) bool {
	if !strings.Contains(name, ".") {
		return true
	}
	for _, z := range client.Zones() {
		if strings.HasSuffix(name, "."+strings.ToLower(z.Name)) {
			return true
		}
	}
	return false
}

func authority() msg.RR {
	return &msg.SOA{
		Hdr: rrHeader(zone.Domain+".", msg.TypeSOA, negativeTTL), Ns: zone.Domain + ".",
		Mbox:   "hostmaster." + zone.Domain + ".",
		Serial: 1, Refresh: 60, Retry: 60, Expire: 60, Minttl: negativeTTL,
	}
}

func rrHeader(name string, kind uint16, ttl uint32) msg.RR_Header {
	return msg.RR_Header{Name: name, Rrtype: kind, Class: msg.ClassINET, Ttl: ttl}
}

// fill adds the records for name to r, and reports whether the name is known. The name is in lower
// case, without heddle's domain.
func (q *query) fill(r *msg.Msg, client *zone.Client, name string) (known bool) {
	question := q.Question[0]
	if ip, ok := parseReverse(name); ok {
		all, local := client.Names(ip)
		for _, n := range all {
			if question.Qtype == msg.TypePTR || question.Qtype == msg.TypeANY {
				r.Answer = append(r.Answer,
					&msg.PTR{Hdr: rrHeader(question.Name, msg.TypePTR, ttl), Ptr: n + "."})
			}
		}
		if local && len(all) == 0 {
			r.Rcode = msg.RcodeNameError
			if client.Partial() {
				r.Rcode = msg.RcodeServerFailure
			}
		}
		return local
	}
	if port, proto, service, ok := parseSRVName(name); ok {
		return q.fillPorts(r, client, port, proto, service)
	}
	ips, known := client.Addrs(name)
	r.Answer = appendAddrs(r.Answer, question.Name, question.Qtype, ips)
	return known
}

// appendAddrs appends the address records of the given type, in random order.
func appendAddrs(to []msg.RR, name string, kind uint16, ips []netip.Addr) []msg.RR {
	begin := len(to)
	for _, ip := range ips {
		switch {
		case ip.Is4() && (kind == msg.TypeA || kind == msg.TypeANY):
			to = append(to, &msg.A{Hdr: rrHeader(name, msg.TypeA, ttl), A: ip.AsSlice()})
		case ip.Is6() && (kind == msg.TypeAAAA || kind == msg.TypeANY):
			to = append(to, &msg.AAAA{Hdr: rrHeader(name, msg.TypeAAAA, ttl), AAAA: ip.AsSlice()})
		}
	}
	shuffle(to[begin:])
	return to
}

func shuffle(all []msg.RR) {
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
}

// fillPorts adds the SRV records for a service's named port to r, with the targets' addresses.
func (q *query) fillPorts(r *msg.Msg, client *zone.Client, port, proto, service string) (known bool) {
	ports, ok := client.Ports(port, proto, service)
	if !ok || len(ports) == 0 {
		return false
	}
	if kind := q.Question[0].Qtype; kind != msg.TypeSRV && kind != msg.TypeANY {
		return true
	}
	for _, p := range ports {
		r.Answer = append(r.Answer,
			&msg.SRV{
				Hdr: rrHeader(q.Question[0].Name, msg.TypeSRV, ttl), Port: p.Port,
				Weight: 1, // HAProxy sends nothing to a server of weight 0
				Target: p.Target + ".",
			})
		r.Extra = appendAddrs(r.Extra, p.Target+".", msg.TypeANY, p.IPs)
	}
	shuffle(r.Answer)
	return true
}

// parseSRVName splits a name of the form "_port._proto.service".
func parseSRVName(name string) (port, proto, service string, ok bool) {
	if !strings.HasPrefix(name, "_") {
		return "", "", "", false
	}
	port, rest, _ := strings.Cut(name[1:], ".")
	proto, service, ok = strings.Cut(rest, ".")
	proto, hasUnderscore := strings.CutPrefix(proto, "_")
	return port, proto, service, ok && hasUnderscore
}
