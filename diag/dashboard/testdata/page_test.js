// Tests of the page's pure modules. TestDashboardInBrowser calls this function, which returns the failures.
async function failures(page) {
  const { applications, layOut, rowsOf, size } = await import(`${page}layout.js`);
  const text = await import(`${page}text.js`);
  const failed = [];
  const check = (what, got, want) => {
    if (JSON.stringify(got) !== JSON.stringify(want)) failed.push(`${what}: got ${JSON.stringify(got)}, want ${JSON.stringify(want)}`);
  };
  const edge = (From, To, more) => ({ ID: `${From} ${To} ${more?.Port}`, From, To, Port: '80/tcp', ...more });

  const groups = [...'abcde'].map((ID) => ({ ID })).concat({ ID: 'net', Kind: 'external' });
  const { parts, unconnected } = applications(groups,
    [edge('a', 'b'), edge('b', 'a', { Verdict: 'denied' }), edge('b', 'net'), edge('c', 'net'), edge('d', 'gone')]);
  check('parts', parts.map((p) => p.groups.map((g) => g.ID)), [['a', 'b', 'net'], ['c', 'net']]);
  check('unconnected', unconnected.map((g) => g.ID), ['d', 'e']);
  check('a denied edge points backward', layOut(parts[0], 1000).boxes.map((b) => b.column), [0, 1, 2]);
  const scan = Array.from({ length: 100 }, (_, i) => edge('a', 'b', { Port: `${i}/tcp` }));
  check('rows of a port scan', rowsOf(scan).map(text.port), ['0/tcp', '1/tcp', '2/tcp', '3/tcp', '96 more ports']);

  // In random graphs, no box overlaps another box or a lane, every edge is drawn, and neither the
  // rates nor the order of the edges moves anything.
  let seed = 1;
  const random = (n) => (seed = (seed * 48271) % 2147483647) % n;
  for (let round = 0; round < 100; round++) {
    const all = Array.from({ length: 1 + random(25) }, (_, i) => ({ ID: `g${i}` }));
    const made = Array.from({ length: random(50) }, () => edge(all[random(all.length)].ID, all[random(all.length)].ID,
      { Port: `${random(8)}/tcp`, Verdict: random(5) ? 'allowed' : 'denied' }));
    for (const part of applications(all, [...new Map(made.map((e) => [e.ID, e])).values()]).parts) {
      const { boxes, arrows, width, height } = layOut(part, 1400);
      const inside = (b, [x, y]) => x >= b.x && x <= b.x + size.width && y >= b.y && y <= b.y + b.height;
      const obstacles = [...boxes.map((b) => [b.x, b.y]), ...arrows.flatMap((a) => a.points.slice(1, -1))];
      check(`round ${round}: overlaps`, boxes.filter((b) => obstacles.filter((p) => inside(b, p)).length !== 1).length, 0);
      check(`round ${round}: out of bounds`, boxes.filter((b) => b.x < 0 || b.y < 0 || b.x + size.width > width || b.y + b.height > height).length, 0);
      check(`round ${round}: rows`, boxes.flatMap((b) => b.rows.flat()).length, part.edges.length);
      check(`round ${round}: arrows`, arrows.length, part.edges.filter((e) => e.From !== e.To).length);
      const again = layOut({ ...part, edges: part.edges.map((e) => ({ ...e, Started: random(99) })).reverse() }, 1400);
      check(`round ${round}: stability`, again.boxes.map((b) => [b.x, b.y]), boxes.map((b) => [b.x, b.y]));
    }
  }

  for (const [fields, want] of [
    [{ Started: 160.2, Open: 2, Bytes: 900 }, ['160 conn/s', '900 B/s', '2 open']],
    [{ Started: 0.5, Open: 8, Bytes: 2500 }, ['2.5 kB/s', '0.5 conn/s', '8 open']],
    [{ Started: 2400, Port: '53/udp' }, ['2.4k pkt/s']],
    [{ Seen: true, Idle: 130 }, ['2 min ago']],
    [{}, ['no traffic']],
  ]) check('rates', text.rates([edge('a', 'b', fields)]), want);

  for (const [event, want] of [
    [{ Kind: 'endpoint', Action: 'attached', Attributes: { network: 'shop', addrs: '10.0.0.2' } }, 'x on n1 was attached to network shop (10.0.0.2)'],
    [{ Kind: 'backend', Action: 'deactivated', Attributes: { network: 'shop', node: 'n2', service: 'web', reason: 'unhealthy' } },
      'x on n2 no longer receives connections for service web (unhealthy)'],
    [{ Kind: 'node', Action: 'down', Scope: 'cluster', Attributes: { role: 'worker' } }, 'node x is down (role: worker)'],
  ]) check('sentence', text.sentence({ Node: 'n1', Name: 'x', ...event }), want);

  for (const [about, want] of [
    [null, 'not checked'],
    [{ Role: 'manager' }, 'no problems'],
    [{ Role: 'manager', Denied: 4 }, '4 denied connections'],
    [{ Role: 'manager', Problems: 1, Unchecked: [...'abcd'] }, '1 problem, 4 nodes not checked'],
    [{ Role: 'worker', Node: 'n2' }, 'other nodes not checked'],
  ]) check('health', text.health(about).map(([, words]) => words).join(', '), want);
  return failed;
}
