package socketlb

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"github.com/heddle-net/heddle/datapath"
)

func TestPlanMoves(t *testing.T) {
	at := netip.MustParseAddrPort
	vip, client := at("10.0.0.100:80"), at("10.0.0.9:40000")
	dead, first, second := at("10.0.0.1:8080"), at("10.0.0.2:8080"), at("10.0.0.3:8080")
	addr := vip.Addr().As16()
	value := binary.NativeEndian.AppendUint32(addr[:], encodePort(vip.Port()))
	ends := datapath.Ends{From: client, To: dead}
	waiting := datapath.StoredSocket{Ends: ends, Waiting: true, Value: value}

	type list = []netip.AddrPort
	for name, tt := range map[string]struct {
		socket       datapath.StoredSocket
		port         uint16
		active       list
		answers      bool           // the peer is not silent
		taken        netip.AddrPort // the peer of another socket on the same port
		chosen, want netip.AddrPort
	}{
		"waiting":                {socket: waiting, port: 80, active: list{first, second}, want: first},
		"direct":                 {socket: datapath.StoredSocket{Ends: ends, Waiting: true}, port: 80, active: list{first}},
		"connected":              {socket: datapath.StoredSocket{Ends: ends, Value: value}, port: 80, active: list{first}, chosen: first},
		"slow peer":              {socket: waiting, port: 80, active: list{first}, answers: true},
		"last resort":            {socket: waiting, port: 80, active: list{dead, first}},
		"other family":           {socket: waiting, port: 80, active: list{at("[fd00::2]:8080")}},
		"other port":             {socket: waiting, port: 81, active: list{first}},
		"all ports":              {socket: waiting, active: list{at("10.0.0.2:0")}, want: at("10.0.0.2:80")},
		"source port in use":     {socket: waiting, port: 80, active: list{first, second}, taken: first, want: second},
		"no backend is free":     {socket: waiting, port: 80, active: list{first}, taken: first},
		"choice stays":           {socket: waiting, port: 80, active: list{first, second}, chosen: second, want: second},
		"choice outlasts outage": {socket: waiting, port: 80, active: list{dead, first}, answers: true, chosen: first, want: first},
		"choice has failed too":  {socket: waiting, port: 80, active: list{second}, chosen: first, want: second},
	} {
		v := datapath.NewVIP("web", []netip.Addr{vip.Addr()}, []datapath.VIPPort{{Proto: "tcp", Port: tt.port, Backends: tt.active}})
		sockets := []datapath.StoredSocket{tt.socket, {Ends: datapath.Ends{From: client, To: tt.taken}}}
		silent, earlier := []netip.Addr{dead.Addr()}, datapath.Moves{}
		if tt.answers {
			silent = nil
		}
		if tt.chosen.IsValid() {
			earlier[ends] = tt.chosen
		}

		got := planMoves(sockets, map[netip.Addr]*datapath.VIP{vip.Addr(): v}, silent, earlier, func(int) int { return 0 })
		if got[ends] != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
