package main

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// How ports are written, for help and messages.
const (
	servicePortForm = "[NAME:]PORT[:TARGET][" + overlay.ProtocolForm + "]"
	publishForm     = "[IP:]PORT[-PORT]:TARGET[-TARGET][" + overlay.ProtocolForm + "]"
	protoPortForm   = "PORT[-PORT][" + overlay.ProtocolForm + "]"
)

// portRange is one port or several in a row, both ends included.
type portRange struct{ first, last uint16 }

// count is its size, as ranges have it: 0 is one port.
func (r portRange) count() uint16 {
	if r.last == r.first {
		return 0
	}
	return r.last - r.first + 1
}

// spec is the value of a flag about ports, with what a message about it needs.
type spec struct{ option, text, form string }

func (s spec) errorf(format string, args ...any) error {
	return overlay.Errorf(overlay.Invalid, "%s %q: "+format,
		append([]any{s.option, s.text}, args...)...)
}

func (s spec) port(text string) (uint16, error) {
	n, err := strconv.ParseUint(text, 10, 16)
	switch {
	case err == nil && n > 0:
		return uint16(n), nil
	case text != "" && strings.Trim(text, "0123456789") == "":
		return 0, s.errorf("port %s is out of range; use 1 to 65535", text)
	}
	return 0, s.errorf("%q is no port; write it as %s", text, s.form)
}

func (s spec) ports(text string) (r portRange, err error) {
	first, last, several := strings.Cut(text, "-")
	if r.first, err = s.port(first); err != nil {
		return r, err
	}
	if r.last = r.first; several {
		if r.last, err = s.port(last); err != nil {
			return r, err
		}
	}
	if r.last < r.first {
		return r, s.errorf("range %s runs backwards; write %d-%d", text, r.last, r.first)
	}
	return r, nil
}

// proto cuts the protocol off the end.
func (s spec) proto(text string) (rest, proto string, err error) {
	rest, proto, given := strings.Cut(text, "/")
	if !given {
		return rest, "tcp", nil
	}
	proto, err = s.protocol(proto)
	return rest, proto, err
}

func (s spec) protocol(text string) (string, error) {
	if p := strings.ToLower(text); slices.Contains(overlay.Protocols, p) {
		return p, nil
	}
	return "", s.errorf("protocol %q is none of heddle's; use tcp, udp or sctp", text)
}

// parseServicePort reads a --port. What has no letter in front is a port and no name.
func parseServicePort(option, text string) (p overlay.ServicePort, err error) {
	s := spec{option, text, servicePortForm}
	rest, proto, err := s.proto(text)
	if err != nil {
		return p, err
	}
	p.Proto = proto
	parts := strings.Split(rest, ":")
	if len(parts) == 3 || len(parts) == 2 && hasLetter(parts[0]) {
		if p.Name, parts = parts[0], parts[1:]; !hasLetter(p.Name) {
			return p, s.errorf("the name %q has no letter; write it as web:80:8080", p.Name)
		}
		if err := overlay.ValidateName("port", p.Name); err != nil {
			return p, err
		}
	}
	if len(parts) > 2 {
		return p, s.errorf("there is too much in it; write it as %s", s.form)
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

// parseProtoPort reads a port, or a range, by which something is taken away.
func parseProtoPort(option, text string) (p overlay.ProtoPort, err error) {
	s := spec{option, text, protoPortForm}
	rest, proto, err := s.proto(text)
	if err != nil {
		return p, err
	}
	r, err := s.ports(rest)
	return overlay.ProtoPort{Proto: proto, Port: r.first, Count: r.count()}, err
}

// parseWorkloadPublish reads a -p of a workload: Docker's short form.
func parseWorkloadPublish(option, text string) (overlay.Publish, error) {
	return spec{option, text, publishForm}.publish("")
}

// parseServicePublish reads a --publish of a service: Docker's short form, which is ingress, or
// its long one.
func parseServicePublish(option, text string) ([]overlay.Publish, error) {
	if strings.Contains(text, "=") {
		p, err := spec{
			option, text,
			"published=8080,target=80,protocol=tcp,mode=ingress|local,host_ip=192.0.2.1",
		}.publishLong()
		return []overlay.Publish{p}, err
	}
	return each(func(option, text string) (overlay.Publish, error) {
		return spec{option, text, publishForm}.publish(overlay.PublishIngress)
	})(option, text)
}

// publish reads the short form.
func (s spec) publish(mode overlay.PublishMode) (p overlay.Publish, err error) {
	rest, proto, err := s.proto(s.text)
	if err != nil {
		return p, err
	}
	p.Proto, p.Mode = proto, mode
	host, rest, addressed := s.host(rest)
	published, target, both := strings.Cut(rest, ":")
	switch {
	case strings.Contains(target, ":"):
		return p, s.errorf("it has too many colons; write it as %s, an IPv6 address in brackets",
			s.form)
	case addressed:
		if p.Addr, err = s.addr(host); err != nil {
			return p, err
		}
		if !both {
			return p, s.errorf("there is no port of the workload behind the address; write it as %s", s.form)
		}
	case !both:
		published, target = "", published
	case published == "":
		return p, s.errorf("%q is no port; write it as %s", published, s.form)
	}
	return s.ranges(p, published, target)
}

// host cuts an address off the front: what is in brackets, or the first of three parts.
func (s spec) host(text string) (host, rest string, some bool) {
	if inner, open := strings.CutPrefix(text, "["); open {
		if host, rest, some = strings.Cut(inner, "]:"); some {
			return host, rest, true
		}
	}
	if strings.Count(text, ":") == 2 {
		host, rest, _ = strings.Cut(text, ":")
		return host, rest, true
	}
	return "", text, false
}

// addr reads an address of hosts. Nothing stands for all of them, as for Docker.
func (s spec) addr(text string) (netip.Addr, error) {
	if text == "" {
		return netip.Addr{}, nil
	}
	a, err := overlay.ParseAddr(s.option, text)
	if err != nil {
		return a, s.errorf("%q is no IP address; write it as %s", text, s.form)
	}
	return a, nil
}

// publishLong reads the long form.
func (s spec) publishLong() (p overlay.Publish, err error) {
	values := map[string]string{}
	for field := range strings.SplitSeq(s.text, ",") {
		k, v, _ := strings.Cut(field, "=")
		switch k = strings.ToLower(strings.TrimSpace(k)); k {
		case "published", "target", "protocol", "mode", "host_ip":
		default:
			return p, s.errorf("%q is unknown; write it as %s", k, s.form)
		}
		if _, twice := values[k]; twice {
			return p, s.errorf("%s is there twice; drop one", k)
		}
		if values[k] = strings.TrimSpace(v); values[k] == "" {
			return p, s.errorf("%s has no value; write it as %s", k, s.form)
		}
	}
	if p, err = s.longLike(values); err != nil {
		return p, err
	}
	if values["target"] == "" {
		return p, s.errorf("there is no target; add target=80, where the workloads listen")
	}
	return s.ranges(p, values["published"], values["target"])
}

// longLike is a long form without its ports.
func (s spec) longLike(values map[string]string) (p overlay.Publish, err error) {
	p = overlay.Publish{Proto: "tcp", Mode: overlay.PublishIngress}
	if v := values["protocol"]; v != "" {
		if p.Proto, err = s.protocol(v); err != nil {
			return p, err
		}
	}
	switch v := values["mode"]; v {
	case "", "ingress":
	case "local", "host": // Docker's word
		p.Mode = overlay.PublishLocal
	default:
		return p, s.errorf("mode %q is unknown; use mode=ingress or mode=local", v)
	}
	if v := values["host_ip"]; v != "" {
		p.Addr, err = s.addr(v)
	}
	return p, err
}

// ranges adds the ports. Without published ones free ones are chosen.
func (s spec) ranges(p overlay.Publish, published, target string) (overlay.Publish, error) {
	to, err := s.ports(target)
	if err != nil {
		return p, err
	}
	p.Target, p.Count = to.first, to.count()
	switch published {
	case "":
		return p, nil
	case "0":
		return p, s.errorf("port 0 is none; leave it out for a free one")
	}
	from, err := s.ports(published)
	if err == nil && from.count() != to.count() {
		err = s.errorf("%s and %s differ in size, which is %d and %d; write ranges of one size",
			published, target, max(1, from.count()), max(1, to.count()))
	}
	p.Port = from.first
	return p, err
}
