// Package dns implements the DNS server for workloads (RFC 1034, 1035, 2782, 6891). It answers
// heddle's names from a zone.Table and forwards other queries to upstream resolvers.
//
// The caller provides the sockets, so the package never enters a network namespace.
package dns

import (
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

	maxUDPSize = 1232 // largest UDP reply, in bytes: it fits into the minimum IPv6 MTU
	maxTCPSize = 1<<16 - 1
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
	maxReplySize int // that the client accepts, in bytes
	isUDP        bool
	// isEmptyNonTerminal is set if heddle has the query's name or names below it, but forwards it anyway.
	isEmptyNonTerminal bool

	needsEngine bool   // the container's engine must be asked first
	ownReply    []byte // applies if the engine does not change it; nil to forward the query

	isForwarded bool // heddle has no answer of its own
	isDenied    bool // a policy has refused it as an external name
}

// answer returns the reply to a client's query, or the outcome if there is no local reply. Without
// EDNS, a UDP reply is limited to 512 bytes (RFC 1035).
func answer(client *zone.Client, raw []byte, udp bool) (reply []byte, q *query, action outcome) {
	if len(raw) < headerSize || isResponse(raw) {
		return nil, nil, drop
	}

	q = &query{maxReplySize: maxTCPSize, isUDP: udp}
	if udp {
		q.maxReplySize = msg.MinMsgSize
	}
	if !q.parse(raw) {
		q.Id = idOf(raw)
		q.Opcode = opcodeOf(raw)
		q.Question, q.Extra = nil, nil
		return q.emptyReply(msg.RcodeFormatError), q, replied
	}
	if opt := q.IsEdns0(); opt != nil && udp {
		q.maxReplySize = min(max(int(opt.UDPSize()), msg.MinMsgSize), maxUDPSize)
	}

	r, action := q.resolve(client)
	if action != replied {
		return nil, q, action
	}
	return q.pack(r), q, replied
}

// parse parses raw into q, and reports whether it is well-formed. It rejects messages with
// unexpected record counts without parsing them.
func (q *query) parse(raw []byte) bool {
	if opcodeOf(raw) != msg.OpcodeQuery {
		q.Id = idOf(raw)
		q.Opcode = opcodeOf(raw)
		return true
	}

	hasExpectedCounts := recordCount(raw, questionSection) == 1 &&
		recordCount(raw, answerSection) == 0 &&
		recordCount(raw, authoritySection) == 0 &&
		recordCount(raw, additionalSection) <= 2
	return hasExpectedCounts && q.Unpack(raw) == nil && len(q.Question) == 1
}

// emptyReply returns a packed reply with the given code and no records.
func (q *query) emptyReply(code int) []byte {
	r := q.newReply()
	r.Rcode = code
	return q.pack(r)
}

// newReply returns a reply to q that has no records yet.
func (q *query) newReply() *msg.Msg {
	r := &msg.Msg{
		MsgHdr: msg.MsgHdr{
			Id:                 q.Id,
			Response:           true,
			Opcode:             q.Opcode,
			RecursionDesired:   q.RecursionDesired,
			RecursionAvailable: true,
			CheckingDisabled:   q.CheckingDisabled,
		},
		Compress: true,
		Question: q.Question,
	}
	if opt := q.IsEdns0(); opt != nil {
		r.SetEdns0(maxUDPSize, opt.Do())
	}
	return r
}

// pack encodes r, truncating it to the size that the client accepts.
func (q *query) pack(r *msg.Msg) []byte {
	b, err := r.Pack()
	if err == nil && len(b) > q.maxReplySize {
		r.Truncate(q.maxReplySize)
		b, err = r.Pack()
	}

	if err != nil { // a name from another source is invalid
		r.Rcode = msg.RcodeServerFailure
		r.Answer, r.Ns, r.Extra = nil, nil, nil
		b, _ = r.Pack()
	}
	return b
}

// resolve builds the reply to a well-formed query, or decides to forward it.
func (q *query) resolve(client *zone.Client) (*msg.Msg, outcome) {
	r := q.newReply()
	if code, unsupported := q.unsupportedCode(); unsupported {
		r.Rcode = code
		return r, replied
	}

	name := canonical(q.Question[0].Name)
	if strings.HasSuffix(name, "."+LoopDomain) { // a probe must not go round the loop
		r.Rcode = msg.RcodeNameError
		return r, replied
	}

	short, inDomain := naming.TrimDomain(name)
	if inPodman, ok := trimPodmanDomain(client, name); ok {
		return q.resolveForPodman(r, client, inPodman), replied
	}
	if !inDomain && client.RoutesHere(name) {
		return q.resolveForHost(r, client, name)
	}
	if !inDomain && resolvesExternalNames(client) && q.asksForPublicRecord(client, name) {
		q.isEmptyNonTerminal = true
		return nil, forward
	}

	known := q.fill(r, client, short)
	if inDomain && len(r.Answer) == 0 && q.mustContinueSearch(client, short) {
		r.Rcode = msg.RcodeNameError
		return authoritative(r, inDomain), replied
	}
	if isApex := inDomain && short == ""; known || isApex {
		return authoritative(r, inDomain), replied
	}

	// An unknown name may exist in a record that has not arrived yet.
	if client.Fetching() && (inDomain || mayBeLocal(client, name)) {
		r.Rcode = msg.RcodeServerFailure
		return r, replied
	}

	if !inDomain && client.Host { // the host has its own resolvers, and may be one itself
		r.Rcode = msg.RcodeRefused
		return r, replied
	}
	if !inDomain && resolvesExternalNames(client) {
		// A search tries the name without any domain last, so a single label cannot cut it short.
		mayEndSearch := q.asksForAddress() && strings.Contains(name, ".")
		q.isEmptyNonTerminal = hasDescendants(client, short) && !mayEndSearch
		return nil, forward
	}

	// The name does not exist, unless it is an empty non-terminal. Workloads without egress get the
	// same answer for external names, because REFUSED makes some resolvers wait and retry.
	if !hasDescendants(client, short) {
		r.Rcode = msg.RcodeNameError
	}
	return authoritative(r, inDomain), replied
}

// resolveForPodman completes r for a name in Podman's domain, which is never forwarded.
func (q *query) resolveForPodman(r *msg.Msg, client *zone.Client, short string) *msg.Msg {
	known := q.fill(r, client, short)
	switch {
	case !known && client.Fetching():
		r.Rcode = msg.RcodeServerFailure
	case !known || q.mustContinueSearch(client, short):
		r.Rcode = msg.RcodeNameError
	}
	return authoritative(r, false)
}

// unsupportedCode returns the response code for a kind of query that the server does not support.
func (q *query) unsupportedCode() (code int, unsupported bool) {
	if q.Opcode != msg.OpcodeQuery {
		return msg.RcodeNotImplemented, true
	}
	if opt := q.IsEdns0(); opt != nil && opt.Version() != 0 {
		return msg.RcodeBadVers, true
	}

	question := q.Question[0]
	isInternetClass := question.Qclass == msg.ClassINET || question.Qclass == msg.ClassANY
	isZoneTransfer := question.Qtype == msg.TypeAXFR || question.Qtype == msg.TypeIXFR
	if !isInternetClass || isZoneTransfer {
		return msg.RcodeRefused, true
	}
	return msg.RcodeSuccess, false
}

// authoritative marks r as authoritative, and returns it. A negative answer for a name in heddle's
// domain gets the SOA record, which tells the client how long to cache it (RFC 2308).
func authoritative(r *msg.Msg, inDomain bool) *msg.Msg {
	r.Authoritative = true
	if inDomain && len(r.Answer) == 0 {
		r.Ns = append(r.Ns, soaRecord())
	}
	return r
}

// mustContinueSearch reports whether an empty answer for a name in heddle's domain must be NXDOMAIN
// even if the name exists. musl tries its next search domain only after NXDOMAIN, so a name without
// any address would otherwise hide an external machine with the same short name (decision 77).
func (q *query) mustContinueSearch(client *zone.Client, short string) bool {
	if short == "" || !q.asksForAddress() || !resolvesExternalNames(client) || client.Fetching() {
		return false
	}
	ips, _ := client.Addrs(short)
	return len(ips) == 0
}

func (q *query) asksForAddress() bool {
	qtype := q.Question[0].Qtype
	return qtype == msg.TypeA || qtype == msg.TypeAAAA
}

// resolvesExternalNames reports whether the client's queries for other names are forwarded.
func resolvesExternalNames(client *zone.Client) bool {
	return !client.Host && (client.HasFallback || !client.Internal())
}

// hasDescendants reports whether any forward or reverse name of heddle's is below name.
func hasDescendants(client *zone.Client, name string) bool {
	prefix, isReverse := parseReversePrefix(name)
	if isReverse && client.Overlaps(prefix) {
		return true
	}
	return client.HasDescendants(name)
}

// mayBeLocal reports whether a name outside heddle's domain could be a workload or service name.
func mayBeLocal(client *zone.Client, name string) bool {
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

func soaRecord() msg.RR {
	return &msg.SOA{
		Hdr:     rrHeader(zone.Domain+".", msg.TypeSOA, negativeTTL),
		Ns:      zone.Domain + ".",
		Mbox:    "hostmaster." + zone.Domain + ".",
		Serial:  1,
		Refresh: 60,
		Retry:   60,
		Expire:  60,
		Minttl:  negativeTTL,
	}
}

func rrHeader(name string, rrType uint16, ttl uint32) msg.RR_Header {
	return msg.RR_Header{Name: name, Rrtype: rrType, Class: msg.ClassINET, Ttl: ttl}
}

// fill adds the records for name to r, and reports whether the name is known. The name is in lower
// case, without heddle's domain.
func (q *query) fill(r *msg.Msg, client *zone.Client, name string) (known bool) {
	if ip, ok := parseReverse(name); ok {
		return q.fillPTR(r, client, ip)
	}
	if port, proto, service, ok := parseSRVName(name); ok {
		return q.fillSRV(r, client, port, proto, service)
	}

	question := q.Question[0]
	ips, known := client.Addrs(name)
	r.Answer = appendAddrs(r.Answer, question.Name, question.Qtype, ips)
	return known
}

// fillPTR adds the names of ip to r, and reports whether ip is in one of the client's networks. If
// it is, but has no name, fillPTR sets the response code.
func (q *query) fillPTR(r *msg.Msg, client *zone.Client, ip netip.Addr) (known bool) {
	names, isLocal := client.Names(ip)
	if isLocal && len(names) == 0 {
		r.Rcode = msg.RcodeNameError
		if client.Fetching() {
			r.Rcode = msg.RcodeServerFailure
		}
		return true
	}

	question := q.Question[0]
	if question.Qtype == msg.TypePTR || question.Qtype == msg.TypeANY {
		header := rrHeader(question.Name, msg.TypePTR, ttl)
		for _, name := range names {
			r.Answer = append(r.Answer, &msg.PTR{Hdr: header, Ptr: name + "."})
		}
	}
	return isLocal
}

// appendAddrs appends the address records of the given type, in random order.
func appendAddrs(records []msg.RR, name string, qtype uint16, ips []netip.Addr) []msg.RR {
	begin := len(records)
	for _, ip := range ips {
		switch {
		case ip.Is4() && (qtype == msg.TypeA || qtype == msg.TypeANY):
			records = append(records, &msg.A{Hdr: rrHeader(name, msg.TypeA, ttl), A: ip.AsSlice()})
		case ip.Is6() && (qtype == msg.TypeAAAA || qtype == msg.TypeANY):
			records = append(records, &msg.AAAA{Hdr: rrHeader(name, msg.TypeAAAA, ttl), AAAA: ip.AsSlice()})
		}
	}
	shuffle(records[begin:])
	return records
}

func shuffle(records []msg.RR) {
	rand.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })
}

// fillSRV adds the SRV records for a service's named port to r, with the targets' addresses.
func (q *query) fillSRV(r *msg.Msg, client *zone.Client, port, proto, service string) (known bool) {
	ports, ok := client.Ports(port, proto, service)
	if !ok || len(ports) == 0 {
		return false
	}
	question := q.Question[0]
	if question.Qtype != msg.TypeSRV && question.Qtype != msg.TypeANY {
		return true
	}

	for _, p := range ports {
		r.Answer = append(r.Answer, &msg.SRV{
			Hdr:    rrHeader(question.Name, msg.TypeSRV, ttl),
			Port:   p.Port,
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
