package hostinfo

import "testing"

func TestGroupPackets(t *testing.T) {
	const netstat = "TcpExt: OutMcastPkts\nTcpExt: 100\nIpExt: InMcastPkts OutMcastPkts OutBcastPkts OutOctets\nIpExt: 50 4 3 9000\n"
	if got := groupPackets4(netstat); got != 7 {
		t.Errorf("IPv4 packets = %d, want 7", got)
	}
	for snmp6, want := range map[string]uint64{
		"": 0,
		"Ip6OutMcastPkts   \t9\nIcmp6OutMLDv2Reports  \t3\nIcmp6OutNeighborSolicits\t2\nIcmp6OutEchos\t4\n": 4,
		"Ip6OutMcastPkts\t2\nIcmp6OutNeighborAdvertisements\t5\n":                                           0,
	} {
		if got := groupPackets6(snmp6); got != want {
			t.Errorf("IPv6 packets in %q = %d, want %d", snmp6, got, want)
		}
	}
}
