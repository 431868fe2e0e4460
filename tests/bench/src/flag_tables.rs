//! The flags of every command.

use crate::flags::{Flag, Group};

/// Flags of all loads.
pub(crate) const LOAD: &[Group] = &[
    Group {
        title: "Server",
        flags: &[
            Flag {
                name: "endpoint",
                placeholder: "URL",
                default: "http://127.0.0.1:2379",
                help: "http://HOST:PORT or https://HOST:PORT, or several with commas, which share the connections",
            },
            Flag {
                name: "cacert",
                placeholder: "FILE",
                default: "",
                help: "CA of the server's certificate (default: the system's)",
            },
            Flag {
                name: "cert",
                placeholder: "FILE",
                default: "",
                help: "client certificate",
            },
            Flag {
                name: "key",
                placeholder: "FILE",
                default: "",
                help: "key of the client certificate",
            },
            Flag {
                name: "server-name",
                placeholder: "NAME",
                default: "",
                help: "name to verify instead of the endpoint's host",
            },
            Flag {
                name: "insecure-skip-verify",
                placeholder: "",
                default: "",
                help: "accept any server certificate",
            },
            Flag {
                name: "pid",
                placeholder: "PID",
                default: "",
                help: "process id of the server, or several with commas: reports CPU per request and memory",
            },
        ],
    },
    Group {
        title: "Load",
        flags: &[
            Flag {
                name: "connections",
                placeholder: "N",
                default: "4",
                help: "connections",
            },
            Flag {
                name: "in-flight",
                placeholder: "N",
                default: "100",
                help: "requests in flight over all connections",
            },
            Flag {
                name: "threads",
                placeholder: "N",
                default: "1",
                help: "threads of the client",
            },
            Flag {
                name: "seconds",
                placeholder: "S",
                default: "5",
                help: "length of the measurement",
            },
            Flag {
                name: "warmup",
                placeholder: "S",
                default: "1",
                help: "seconds of warm-up, not measured",
            },
            Flag {
                name: "requests",
                placeholder: "N",
                default: "",
                help: "stop after N requests instead, without warm-up",
            },
            Flag {
                name: "rate",
                placeholder: "R",
                default: "",
                help: "requests per second, as an open loop (default for scan: 500)",
            },
            Flag {
                name: "seed",
                placeholder: "N",
                default: "1",
                help: "seed of keys and values",
            },
        ],
    },
    Group {
        title: "Data",
        flags: &[
            Flag {
                name: "value-bytes",
                placeholder: "N",
                default: "256",
                help: "size of a value",
            },
            Flag {
                name: "keys",
                placeholder: "N",
                default: "",
                help: "keys (default 100000; range 1000; count and scan 1000000)",
            },
            Flag {
                name: "prefix",
                placeholder: "TEXT",
                default: "/bench/",
                help: "prefix of all keys",
            },
            Flag {
                name: "sequential",
                placeholder: "",
                default: "",
                help: "put: each key once, in order, instead of at random",
            },
            Flag {
                name: "limit",
                placeholder: "N",
                default: "500",
                help: "range: maximum number of keys, 0 for no limit",
            },
            Flag {
                name: "page-keys",
                placeholder: "N",
                default: "10000",
                help: "scan: keys per page, 0 for all in one response",
            },
            Flag {
                name: "watchers",
                placeholder: "N",
                default: "",
                help: "watches (default: watch-prefix 100, watch-keys 1000)",
            },
            Flag {
                name: "watches-per-stream",
                placeholder: "N",
                default: "1",
                help: "watches that share a stream",
            },
            Flag {
                name: "skip-setup",
                placeholder: "",
                default: "",
                help: "get, range, count, scan: do not write the keys first",
            },
        ],
    },
    OUTPUT,
];

const OUTPUT: Group = Group {
    title: "Output",
    flags: &[
        Flag {
            name: "json",
            placeholder: "",
            default: "",
            help: "the report as JSON on standard output",
        },
        Flag {
            name: "quiet",
            placeholder: "",
            default: "",
            help: "no progress bar",
        },
        Flag {
            name: "help",
            placeholder: "",
            default: "",
            help: "this text",
        },
    ],
};

/// Flags of the do-nothing server.
pub(crate) const NOOP: &[Group] = &[Group {
    title: "Flags",
    flags: &[
        Flag {
            name: "listen",
            placeholder: "ADDRESS",
            default: "127.0.0.1:0",
            help: "IP:PORT; port 0 selects a free port",
        },
        Flag {
            name: "threads",
            placeholder: "N",
            default: "",
            help: "threads (default: one per CPU)",
        },
        Flag {
            name: "value-bytes",
            placeholder: "N",
            default: "256",
            help: "size of the values in responses",
        },
        Flag {
            name: "cert-file",
            placeholder: "FILE",
            default: "",
            help: "server certificate; enables TLS, and needs key and CA",
        },
        Flag {
            name: "key-file",
            placeholder: "FILE",
            default: "",
            help: "key of the server certificate",
        },
        Flag {
            name: "trusted-ca-file",
            placeholder: "FILE",
            default: "",
            help: "CA of the client certificates, which are required",
        },
        Flag {
            name: "help",
            placeholder: "",
            default: "",
            help: "this text",
        },
    ],
}];

/// Flags of `make-certs`.
pub(crate) const CERTS: &[Group] = &[Group {
    title: "Flags",
    flags: &[Flag {
        name: "help",
        placeholder: "",
        default: "",
        help: "this text",
    }],
}];

const ETCD: Flag = Flag {
    name: "etcd",
    placeholder: "PATH",
    default: "",
    help: "etcd binary",
};

const HOLDFAST: Flag = Flag {
    name: "holdfast",
    placeholder: "PATH",
    default: "",
    help: "Holdfast binary",
};

const DIR: Flag = Flag {
    name: "dir",
    placeholder: "DIR",
    default: "target/compare",
    help: "parent of the temporary data directories; use a real disk",
};

const ROUNDS: Flag = Flag {
    name: "rounds",
    placeholder: "N",
    default: "5",
    help: "runs of each load against each server",
};

const SECONDS: Flag = Flag {
    name: "seconds",
    placeholder: "S",
    default: "4",
    help: "length of a run",
};

const WARMUP: Flag = Flag {
    name: "warmup",
    placeholder: "S",
    default: "1",
    help: "seconds of warm-up, not measured",
};

const QUIET: Flag = Flag {
    name: "quiet",
    placeholder: "",
    default: "",
    help: "no progress bar",
};

const HELP: Flag = Flag {
    name: "help",
    placeholder: "",
    default: "",
    help: "this text",
};

const OUT: Flag = Flag {
    name: "out",
    placeholder: "FILE",
    default: "",
    help: "write all figures to this file as JSON",
};

/// Flags of the comparison.
pub(crate) const COMPARE: &[Group] = &[
    Group {
        title: "Servers (the do-nothing server runs all loads that it supports)",
        flags: &[
            ETCD,
            HOLDFAST,
            Flag {
                name: "before",
                placeholder: "PATH",
                default: "",
                help: "Holdfast binary from before a change, as a fourth server",
            },
            DIR,
        ],
    },
    Group {
        title: "Loads",
        flags: &[
            Flag {
                name: "loads",
                placeholder: "A,B,...",
                default: "",
                help: "some of the loads below (default: all)",
            },
            ROUNDS,
            SECONDS,
            WARMUP,
            Flag {
                name: "million",
                placeholder: "N",
                default: "1000000",
                help: "keys of the million-keys loads",
            },
        ],
    },
    Group {
        title: "Output",
        flags: &[
            Flag {
                name: "out",
                placeholder: "FILE",
                default: "",
                help: "write all runs to this file as JSON (default: compare.json in --dir)",
            },
            QUIET,
            HELP,
        ],
    },
];

/// Flags of `cluster`.
pub(crate) const CLUSTER: &[Group] = &[
    Group {
        title: "Servers",
        flags: &[ETCD, HOLDFAST, DIR],
    },
    Group {
        title: "Loads",
        flags: &[
            ROUNDS,
            SECONDS,
            WARMUP,
            Flag {
                name: "puts",
                placeholder: "N",
                default: "200000",
                help: "puts to each cluster before its memory is read",
            },
            Flag {
                name: "connections",
                placeholder: "N",
                default: "6",
                help: "connections, distributed over the members that a load uses",
            },
        ],
    },
    Group {
        title: "Output",
        flags: &[OUT, QUIET, HELP],
    },
];

/// Flags of `failover`.
pub(crate) const FAILOVER: &[Group] = &[
    Group {
        title: "Servers",
        flags: &[ETCD, HOLDFAST, DIR],
    },
    Group {
        title: "Failures",
        flags: &[
            Flag {
                name: "kills",
                placeholder: "N",
                default: "20",
                help: "leaders killed (SIGKILL) in each cluster",
            },
            Flag {
                name: "stops",
                placeholder: "N",
                default: "",
                help: "leaders stopped (SIGTERM) in each cluster (default: as --kills)",
            },
        ],
    },
    Group {
        title: "Output",
        flags: &[OUT, QUIET, HELP],
    },
];

/// Flags of `catchup`.
pub(crate) const CATCHUP: &[Group] = &[
    Group {
        title: "Servers",
        flags: &[ETCD, HOLDFAST, DIR],
    },
    Group {
        title: "Loads",
        flags: &[
            Flag {
                name: "writes",
                placeholder: "N",
                default: "1000000",
                help: "writes while the member is stopped",
            },
            Flag {
                name: "keys",
                placeholder: "N",
                default: "100000",
                help: "number of different keys to write",
            },
            Flag {
                name: "rate",
                placeholder: "R",
                default: "1000",
                help: "writes per second to the leader before, during and after catch-up",
            },
            Flag {
                name: "seconds",
                placeholder: "S",
                default: "30",
                help: "duration of these writes before the member is restarted",
            },
        ],
    },
    Group {
        title: "Output",
        flags: &[OUT, QUIET, HELP],
    },
];

/// Flags of `tenants fleet`.
pub(crate) const FLEET: &[Group] = &[
    Group {
        title: "Servers",
        flags: &[
            Flag {
                help: "etcd binary (default: the one in PATH)",
                ..ETCD
            },
            Flag {
                help: "Holdfast binary (default: the one beside this program)",
                ..HOLDFAST
            },
            Flag {
                name: "only",
                placeholder: "SERVER",
                default: "",
                help: "measure only etcd or only holdfast",
            },
            Flag {
                name: "members",
                placeholder: "N",
                default: "1",
                help: "members of the Holdfast cluster, and of each etcd cluster: 1 or 3",
            },
            DIR,
        ],
    },
    Group {
        title: "Load",
        flags: &[
            Flag {
                name: "tenants",
                placeholder: "N",
                default: "10",
                help: "tenants, and etcd clusters",
            },
            Flag {
                name: "rate",
                placeholder: "R",
                default: "20",
                help: "writes per second of each tenant; everything else is proportional",
            },
            Flag {
                default: "600",
                help: "length of the measurement of each server, in seconds",
                ..SECONDS
            },
            Flag {
                default: "10",
                ..WARMUP
            },
            Flag {
                default: "1",
                help: "measurements of each server",
                ..ROUNDS
            },
        ],
    },
    Group {
        title: "Output",
        flags: &[OUT, HELP],
    },
];

const SERVER_FLAGS: Flag = Flag {
    name: "server-flags",
    placeholder: "FLAGS",
    default: "",
    help: "further flags of every Holdfast member, separated by spaces",
};

const MEMBERS: Flag = Flag {
    name: "members",
    placeholder: "N",
    default: "1",
    help: "members of the cluster: 1 or 3",
};

const MODE: Flag = Flag {
    name: "mode",
    placeholder: "MODE",
    default: "both",
    help: "what the clients are: users (of one tenant), tenants, or both in turn",
};

/// Flags of `neighbours`.
pub(crate) const NEIGHBOURS: &[Group] = &[Group {
    title: "Flags",
    flags: &[
        Flag {
            help: "Holdfast binary (default: the one beside this program)",
            ..HOLDFAST
        },
        ETCD,
        SERVER_FLAGS,
        MEMBERS,
        DIR,
        Flag {
            default: "tenants",
            ..MODE
        },
        Flag {
            default: "3",
            ..ROUNDS
        },
        Flag {
            default: "5",
            ..SECONDS
        },
        WARMUP,
        HELP,
    ],
}];

/// Flags of `hostile`.
pub(crate) const HOSTILE: &[Group] = &[
    Group {
        title: "Server",
        flags: &[
            Flag {
                help: "Holdfast binary, with holdfastctl beside it (default: beside this program)",
                ..HOLDFAST
            },
            SERVER_FLAGS,
            MEMBERS,
            DIR,
        ],
    },
    Group {
        title: "Load",
        flags: &[
            MODE,
            Flag {
                default: "5",
                help: "length of each attack at its full size, in seconds",
                ..SECONDS
            },
            Flag {
                name: "scale",
                placeholder: "FACTOR",
                default: "1",
                help: "factor for the numbers of keys, watches, leases, connections and requests",
            },
            Flag {
                name: "in-flight",
                placeholder: "N",
                default: "1024",
                help: "for weights: puts in flight of each user or tenant",
            },
            Flag {
                name: "placement",
                placeholder: "HOW",
                default: "together",
                help: "A and B are: together, or apart (on different members)",
            },
        ],
    },
    Group {
        title: "Output",
        flags: &[
            Flag {
                name: "list",
                placeholder: "",
                default: "",
                help: "list the attacks",
            },
            HELP,
        ],
    },
];
