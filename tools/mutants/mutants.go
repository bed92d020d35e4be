package main

var mutants = []mutant{
	{
		"a write is acknowledged before it is synced", "cluster/raftnode/store.go",
		[]string{"BoltOptions: disk.Options()}", "BoltOptions: disk.Options(), NoSync: true}"},
		"./cluster/raftnode TestLogEntryIsSynced",
	},
	{
		"the node's store is not synced", "overlay/disk/open.go",
		[]string{"NoFreelistSync: true,", "NoFreelistSync: true, NoSync: true,"},
		"./overlay/agent/store TestSavesAreSynced",
	},
	{
		"the identity file is not synced", "overlay/disk/rewrite.go",
		[]string{"errors.Join(err, to.Sync())", "err", "errors.Join(dir.Sync(), dir.Close())", "dir.Close()"},
		"./cluster/pki TestIdentityIsSynced",
	},
	{
		"a failed write is acknowledged", "cluster/raftnode/store.go",
		[]string{"\t\tg.fail(err)\n\t\treturn err", "\t\treturn nil"},
		"./cluster/raftnode TestRestartAfterFullDisk",
	},
	{
		"a manager that lost its log votes", "cluster/raftnode/votes.go",
		[]string{"if n.voteAfter.Load() > 0 && rejectElection(rpc) {", "if false && rejectElection(rpc) {"},
		"./cluster/raftnode TestLearnerRefusesVotes",
	},
	{
		"a rolled-back log is accepted", "cluster/raftnode/verify.go",
		[]string{"; tx < want {", "; false && tx < want {"},
		"./cluster/raftnode TestLogCorruptionIsDetected",
	},
	{
		"a corrupt log entry is accepted", "cluster/raftnode/verify.go",
		[]string{"!bytes.Equal(l.Extensions, checksum(&l))", "bytes.Equal(l.Extensions, nil)"},
		"./cluster/raftnode TestLogCorruptionIsDetected",
	},
	{
		"a torn file is opened", "overlay/disk/open.go",
		[]string{"return damaged(examine(f, st.Size()))", "return nil"},
		"./overlay/disk TestCorruptFileReturnsError",
	},
	{
		"a leader with a hung disk keeps leading", "cluster/raftnode/node.go",
		[]string{"if t.disk.isStalled() {", "if false {"},
		"./cluster/raftnode TestFailoverWhileLeaderDiskHangs",
	},
	{
		"a former leader serves reads", "cluster/raftnode/propose.go",
		[]string{"n.acks.confirm(read, raft.ServerID(n.Self), servers)", "(read > 0 && servers != nil)"},
		"./cluster/raftnode TestDelayedRepliesDoNotConfirmLeadership",
	},
	{
		"a retried request is applied twice", "cluster/state/state.go",
		[]string{"t.outcomes.find(env.Req); isRetry {", "t.outcomes.find(env.Req); isRetry && false {"},
		"./cluster/state TestRetry",
	},
	{
		"a command is applied nondeterministically", "cluster/state/grant.go",
		[]string{"\t\"net/netip\"\n", "\t\"math/rand/v2\"\n\t\"net/netip\"\n", "return ipam.GrantSize(free, leased)", "return ipam.GrantSize(free, leased) + rand.Uint64N(2)"},
		"./cluster/state TestAnyHistory",
	},
	{
		"a released address is reused immediately", "cluster/state/pool.go",
		[]string{"const cooldownSeconds = 60", "const cooldownSeconds = 0"},
		"./cluster/state TestReleasedAddressCooldown",
	},
	{
		"a removed node's addresses are not fenced", "cluster/state/grant.go",
		[]string{"next.fenced = clonedWith(n.fenced, node, pool.grants[node])", "next.cooling = pool.startCooldown(n.cooling, pool.grants[node], 0)"},
		"./cluster/state TestFence",
	},
	{
		"a VNI is reused immediately", "cluster/state/network.go",
		[]string{"t.NextVNI = vni + 1", "t.NextVNI = vni"},
		"./cluster/state TestVNIsRotate",
	},
	{
		"a token's use limit is ignored", "cluster/state/token.go",
		[]string{"case t.Uses != 0 && t.Used >= t.Uses:", "case false:"},
		"./cluster/state TestJoin",
	},
	{
		"a snapshot omits address cooldowns", "cluster/state/snapshot.go",
		[]string{"Cooling: n.cooling}", "Cooling: nil}"},
		"./cluster/state TestGolden",
	},
	{
		"a delta is built from a truncated journal", "cluster/state/journal.go",
		[]string{"if rev < j.watermark {", "if false {"},
		"./cluster/state TestJournalIsBounded",
	},
	{
		"recovery does not start a new epoch", "cluster/state/recover.go",
		[]string{"f.Applied = overlay.NextEpoch(newest)", "f.Applied = newest + 1"},
		"./cluster/state TestRecover",
	},
	{
		"recovery ignores the nodes' state", "cluster/state/recover.go",
		[]string{"m.resigned(input.Held)", "m.resigned(nil)"},
		"./cluster/state TestRecover",
	},
	{
		"the cluster state's revision decreases", "cluster/rpc/watcher.go",
		[]string{"next.Revision < old.Revision", "false"},
		"./cluster/rpc TestRevisionNeverDecreases",
	},
	{
		"a record is accepted for addresses outside its lease", "overlay/trust.go",
		[]string{"i, ok := l.Granted(ip)\n\t\tif !ok {", "i, ok := l.Granted(ip)\n\t\tif false && !ok {"},
		"./overlay TestCheckRecord",
	},
	{
		"a removed node's statements are accepted", "overlay/trust.go",
		[]string{"if t.Removed[n] {", "if false {"},
		"./overlay TestCheckRecord|TestCheckNode",
	},
	{
		"another cluster's statements are accepted", "overlay/trust.go",
		[]string{"if p != t.Place {", "if false {"},
		"./overlay TestCheckRecord|TestCheckNode",
	},
	{
		"a certificate from any CA is accepted", "cluster/pki/verify.go",
		[]string{"return signs(ca, leaf)", "return true"},
		"./cluster/pki TestTLSAuthorization",
	},
	{
		"a removed manager's certificate is accepted", "cluster/pki/verify.go",
		[]string{"if state.Removed(s.Node) || s.Revision <= state.Revision ||", "if s.Revision == 0 ||"},
		"./cluster/pki TestRevokedBy",
	},
	{
		"two workloads get the same address", "overlay/agent/leases/allocator.go",
		[]string{"if a.holder(ip, used) != \"\" {", "if a.reserved[ip] {"},
		"./overlay/agent/leases TestAllocatedAddressesAreUnique",
	},
	{
		"autolock does not encrypt the store", "overlay/agent/store/store.go",
		[]string{"return s.lock.Load().Seal(value)", "return value"},
		"./overlay/agent/store TestLock",
	},
	{
		"a former CA's certificates are accepted", "cluster/pki/verify.go",
		[]string{"\t\ts.Outdated = true\n", ""},
		"./cluster/pki TestCARotation",
	},
	{
		"a retired signing key stays valid", "cluster/state/signingkey.go",
		[]string{"\t\tnext.Signing = t.Signing[:1]\n", ""},
		"./cluster/state TestStatementsStayValidDuringKeyRotation",
	},
	{
		"a peer is asked for a relay before the route is indirect", "overlay/paths/pair/check.go",
		[]string{"\tc.change(c.AsDetour(relay, c.reached()))\n\n\tconclude := func(agreed bool) {", "\tconclude := func(agreed bool) {\nc.change(c.AsDetour(relay, c.reached()))"},
		"./gossip TestPathsAgreeOnARelay",
	},
	{
		"WireGuard stays at a closed relay socket", "overlay/paths/tunnel/endpoints.go",
		[]string{"case current.Endpoint.Addr().IsLoopback():", "case false:"},
		"./gossip TestPathsOnRandomUnderlays",
	},
	{
		"the addresses in a peer's first record wait for a silent one", "overlay/paths/pair/addresses.go",
		[]string{"r.HasRecord && !r.hadRecord", "false", "!c.probedRecord &&", "!c.probed &&"},
		"./gossip TestFirstRecordDoesNotDelayTheRoute",
	},
	{
		"a gossip key is used before all members have it", "cluster/keys.go",
		[]string{"return len(missing) == 0", "return true"},
		"./cluster TestGossipKeyRotationTimesOutOnMembers",
	},
}
