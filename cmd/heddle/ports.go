package main

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Port syntax, as shown in help and error messages.
const (
	servicePortForm = "[NAME:]PORT[:TARGET][" + overlay.ProtocolForm + "]"
	publishForm     = "[IP:]PORT[-PORT]:TARGET[-TARGET][" + overlay.ProtocolForm + "]"
	protoPortForm   = "PORT[-PORT][" + overlay.ProtocolForm + "]"
)

// portRange is an inclusive range of ports.
type portRange struct{ first, last uint16 }

// count returns the size of the range as the API encodes it, with 0 for a single port.
func (r portRange) count() uint16 {
	if r.last == r.first {
		return 0
	}
	return r.last - r.first + 1
}

// portArg is the value of a port flag, with the flag's name and syntax for error messages.
type portArg struct{ option, text, form string }

func (s portArg) errorf(format string, args ...any) error {
	return overlay.Errorf(overlay.Invalid, "invalid %s %q: "+format,
		append([]any{s.option, s.text}, args...)...)
}

func (s portArg) port(text string) (uint16, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	switch {
	case err == nil && n > 0:
		return uint16(n), nil
	case text != "" && strings.Trim(text, "0123456789") == "":
		return 0, s.errorf("port %s is out of range; use 1 to 65535", text)
	}
	return 0, s.errorf("%q is not a port; expected %s", text, s.form)
}

func (s portArg) ports(text string) (r portRange, err error) {
	first, last, isRange := strings.Cut(text, "-")
	if r.first, err = s.port(first); err != nil {
		return r, err
	}
	if r.last = r.first; isRange {
		if r.last, err = s.port(last); err != nil {
			return r, err
		}
	}
	if r.last < r.first {
		return r, s.errorf("range %s is reversed; use %d-%d", text, r.last, r.first)
	}
	return r, nil
}

// proto splits the protocol off the end of text. The default is tcp.
func (s portArg) proto(text string) (rest, proto string, err error) {
	rest, proto, given := strings.Cut(text, "/")
	if !given {
		return rest, "tcp", nil
	}
	proto, err = s.protocol(proto)
	return rest, proto, err
}

func (s portArg) protocol(text string) (string, error) {
	if p := strings.ToLower(text); slices.Contains(overlay.Protocols, p) {
		return p, nil
	}
	return "", s.errorf("unsupported protocol %q; use tcp, udp or sctp", text)
}

// parseServicePort parses a --port value. The first field is a name only if it contains a letter.
func parseServicePort(option, text string) (p overlay.ServicePort, err error) {
	s := portArg{option, text, servicePortForm}
	rest, proto, err := s.proto(text)
	if err != nil {
		return p, err
	}
	p.Proto = proto
	parts := strings.Split(rest, ":")
	if len(parts) == 3 || len(parts) == 2 && hasLetter(parts[0]) {
		if p.Name, parts = parts[0], parts[1:]; !hasLetter(p.Name) {
			return p, s.errorf("the name %q must contain a letter, as in web:80:8080", p.Name)
		}
		if err := overlay.ValidateName("port", p.Name); err != nil {
			return p, err
		}
	}
	if len(parts) > 2 {
		return p, s.errorf("too many fields; expected %s", s.form)
	}
	if p.Port, err = s.port(parts[0]); err != nil {
		return p, err
	}
	p.Target, err = s.port(parts[len(parts)-1])
	return p, err
}

func hasLetter(s string) bool {
	return strings.ContainsFunc(s,
		func(r rune) bool { return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' })
}

// parseProtoPort parses a port or port range with an optional protocol.
func parseProtoPort(option, text string) (p overlay.ProtoPort, err error) {
	s := portArg{option, text, protoPortForm}
	rest, proto, err := s.proto(text)
	if err != nil {
		return p, err
	}
	r, err := s.ports(rest)
	return overlay.ProtoPort{Proto: proto, Port: r.first, Count: r.count()}, err
}

// parseWorkloadPublish parses a workload's --publish value, in Docker's short syntax.
func parseWorkloadPublish(option, text string) (overlay.Publish, error) {
	return portArg{option, text, publishForm}.publish("")
}

// parseServicePublish parses a service's --publish value, in Docker's short syntax (ingress mode)
// or its long syntax.
func parseServicePublish(option, text string) ([]overlay.Publish, error) {
	if strings.Contains(text, "=") {
		p, err := portArg{
			option, text,
			"published=8080,target=80,protocol=tcp,mode=ingress|local,host_ip=192.0.2.1",
		}.publishLong()
		return []overlay.Publish{p}, err
	}
	return commaList(func(option, text string) (overlay.Publish, error) {
		return portArg{option, text, publishForm}.publish(overlay.PublishIngress)
	})(option, text)
}

// publish parses the short syntax.
func (s portArg) publish(mode overlay.PublishMode) (p overlay.Publish, err error) {
	rest, proto, err := s.proto(s.text)
	if err != nil {
		return p, err
	}
	p.Proto, p.Mode = proto, mode
	host, rest, hasAddr := s.host(rest)
	published, target, hasTarget := strings.Cut(rest, ":")
	switch {
	case strings.Contains(target, ":"):
		return p, s.errorf("too many colons; expected %s, with an IPv6 address in brackets",
			s.form)
	case hasAddr:
		if p.Addr, err = s.addr(host); err != nil {
			return p, err
		}
		if !hasTarget {
			return p, s.errorf("missing the workload port after the address; expected %s", s.form)
		}
	case !hasTarget:
		published, target = "", published
	case published == "":
		return p, s.errorf("%q is not a port; expected %s", published, s.form)
	}
	return s.ranges(p, published, target)
}

// host splits a host address off the front of text: a bracketed address, or the first of three
// fields.
func (s portArg) host(text string) (host, rest string, found bool) {
	if inner, open := strings.CutPrefix(text, "["); open {
		if host, rest, found = strings.Cut(inner, "]:"); found {
			return host, rest, true
		}
	}
	if strings.Count(text, ":") == 2 {
		host, rest, _ = strings.Cut(text, ":")
		return host, rest, true
	}
	return "", text, false
}

// addr parses a host address. As in Docker, an empty one means all addresses.
func (s portArg) addr(text string) (netip.Addr, error) {
	if text == "" {
		return netip.Addr{}, nil
	}
	a, err := overlay.ParseAddr(s.option, text)
	if err != nil {
		return a, s.errorf("%q is not an IP address; expected %s", text, s.form)
	}
	return a, nil
}

// publishLong parses the long syntax.
func (s portArg) publishLong() (p overlay.Publish, err error) {
	values := map[string]string{}
	for field := range strings.SplitSeq(s.text, ",") {
		k, v, _ := strings.Cut(field, "=")
		switch k = strings.ToLower(strings.TrimSpace(k)); k {
		case "published", "target", "protocol", "mode", "host_ip":
		default:
			return p, s.errorf("unknown key %q; expected %s", k, s.form)
		}
		if _, duplicate := values[k]; duplicate {
			return p, s.errorf("%s is given twice", k)
		}
		if values[k] = strings.TrimSpace(v); values[k] == "" {
			return p, s.errorf("%s has no value; expected %s", k, s.form)
		}
	}
	if p, err = s.longOptions(values); err != nil {
		return p, err
	}
	if values["target"] == "" {
		return p, s.errorf("missing target; add the port that the workloads listen on, such as target=80")
	}
	return s.ranges(p, values["published"], values["target"])
}

// longOptions parses the fields of the long syntax other than the ports.
func (s portArg) longOptions(values map[string]string) (p overlay.Publish, err error) {
	p = overlay.Publish{Proto: "tcp", Mode: overlay.PublishIngress}
	if v := values["protocol"]; v != "" {
		if p.Proto, err = s.protocol(v); err != nil {
			return p, err
		}
	}
	switch v := values["mode"]; v {
	case "", "ingress":
	case "local", "host": // Docker calls it host
		p.Mode = overlay.PublishLocal
	default:
		return p, s.errorf("unknown mode %q; use mode=ingress or mode=local", v)
	}
	if v := values["host_ip"]; v != "" {
		p.Addr, err = s.addr(v)
	}
	return p, err
}

// ranges adds the ports to p. If published is empty, the daemon picks free ports.
func (s portArg) ranges(p overlay.Publish, published, target string) (overlay.Publish, error) {
	to, err := s.ports(target)
	if err != nil {
		return p, err
	}
	p.Target, p.Count = to.first, to.count()
	switch published {
	case "":
		return p, nil
	case "0":
		return p, s.errorf("cannot publish port 0; omit it to get a free port")
	}
	from, err := s.ports(published)
	if err == nil && from.count() != to.count() {
		err = s.errorf("ranges %s and %s must be the same size, but have %d and %d ports",
			published, target, max(1, from.count()), max(1, to.count()))
	}
	p.Port = from.first
	return p, err
}
