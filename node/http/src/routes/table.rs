//! The table of all routes. The router looks up every request here, and [`openapi`] describes the API from it.
//!
//! Below each path is one row for each method that it supports. A row that lacks a column does not compile.
//!
//! | column | meaning |
//! |---|---|
//! | method | The HTTP method. `GET` also serves `HEAD`. |
//! | operation | The `operationId` in the OpenAPI document, which also names the variant of [`Handler`]. |
//! | handler | The function that serves the request. |
//! | scope | What the client's access token must allow: a [`RequiredAccess`]. |
//! | audit | Whether and how the request is recorded in the audit log: an [`Audit`]. |
//! | metric | The label under which the request is counted: an [`Operation`]. |
//! | class | The admission limit that the request counts towards: a [`Class`]. |
//!
//! Paths are tried in order and the first match wins, so the paths of objects come first.
//!
//! The values that do not explain themselves:
//!
//! - Scope: `Nothing` needs no access token, and `Token` any one. `Bucket` needs these scopes on the bucket in the
//!   path, `Cluster` the scope `admin` on all buckets, and `Backups` the right to copy all data. `Metrics` needs any
//!   token, or none with the setting `public_metrics`.
//! - Audit: `Change` is an administrative change, and `Token` a change to an access token. `Read` is an administrator's
//!   read of the stored copies of a key, `Page` one of the many requests of a backup, and `Range` a bulk delete.
//! - Class: `Request` is a request on objects, and `Listing` one that holds pages of keys. `Free` is always admitted,
//!   so that health probes and operators get answers in an overload.

use http::Response;
use rondo_server::Scope::{Admin, Read, Write};

use crate::admission::Class;
use crate::auth::access::RequiredAccess;
use crate::auth::audit::Audit;
use crate::problem::Problem;
use crate::router::Body;
use crate::routes::admin::{
    Leave, Regions, Remove, Replace, Stay, Weight, Zone, backup, buckets, conversions, indexes, log, losses, repair,
    tokens, upgrade,
};
use crate::routes::bulk::{batch, delete_many, listing, transaction, watch};
use crate::routes::cluster::{events, health, hints, local, nodes, partitions, replicas, ring, staleness, transfers};
use crate::routes::kv::{change, get, terraform};
use crate::routes::route::{IntoBody, Path, Route};
use crate::routes::{Call, admin, cluster, console, index, openapi};
use crate::telemetry::metrics::Operation;

/// Expands the table into `PATHS`, which holds the rows as data, and the enum `Handler`, which calls their functions.
macro_rules! routes {
    ($($path:literal $(
        $method:ident $name:ident $handler:expr, $need:ident $(($scopes:expr))?, $audit:ident, $metric:ident, $class:ident;
    )+)+) => {
        pub(crate) static PATHS: &[Path] = &[$(Path::new($path, &[$(Route {
            method: stringify!($method),
            handler: Handler::$name,
            need: RequiredAccess::$need $(($scopes))?,
            audit: Audit::$audit,
            metric: Operation::$metric,
            class: Class::$class,
        }),+])),+];

        /// The handler of a route.
        #[derive(Clone, Copy, Debug)]
        #[allow(non_camel_case_types, reason = "the names are those of OpenAPI")]
        pub(crate) enum Handler {
            $($($name,)+)+
        }

        impl Handler {
            /// Runs the handler. Each future is boxed, or every request would need as much memory as the largest one.
            pub(crate) async fn answer(self, call: Call<'_>) -> Result<Response<Body>, Problem> {
                match self {
                    $($(Self::$name => Ok(Box::pin($handler(call)).await?.map(IntoBody::into_body)),)+)+
                }
            }
        }
    };
}

routes! {
    //  method operation              handler                     scope                   audit   metric      class
    "/v1/kv/{bucket}"
        GET    listKeys               listing::answer,            Bucket(&[Read]),        No,     List,       Listing;
        POST   postObject             change::post,               Bucket(&[Write]),       No,     Post,       Request;
        DELETE deleteObjects          delete_many::answer,        Bucket(&[Write]),       Range,  DeleteMany, Listing;
    "/v1/kv/{bucket}/{key}"
        GET    getObject              get::get,                   Bucket(&[Read]),        No,     Get,        Request;
        // These two also need `Read`: an increment returns the sum, and a PATCH can return the value.
        POST   addToObject            change::add,                Bucket(&[Read, Write]), No,     Post,       Request;
        PUT    putObject              change::put,                Bucket(&[Write]),       No,     Put,        Request;
        PATCH  patchObject            change::patch,              Bucket(&[Read, Write]), No,     Patch,      Request;
        DELETE deleteObject           change::delete,             Bucket(&[Write]),       No,     Delete,     Request;
    "/v1/batch"
        // The handler checks the access to each line's bucket.
        POST   batch                  batch::answer,              Token,                  No,     Batch,      Request;
    "/v1/transaction"
        POST   transaction            transaction::answer,        Token,                  No,     Transaction, Request;
    "/v1/terraform/{bucket}/{name}"
        GET    getState               terraform::get,             Bucket(&[Read]),        No,     Terraform,  Request;
        POST   postState              terraform::change,          Bucket(&[Write]),       No,     Terraform,  Request;
        DELETE deleteState            terraform::change,          Bucket(&[Write]),       No,     Terraform,  Request;
        LOCK   lockState              terraform::change,          Bucket(&[Write]),       No,     Terraform,  Request;
        UNLOCK unlockState            terraform::change,          Bucket(&[Write]),       No,     Terraform,  Request;
    "/v1/watch/{bucket}"
        GET    watchBucket            watch::watch,               Bucket(&[Read]),        No,     Other,      Free;
    "/v1/buckets"
        GET    getBuckets             buckets::list,              Token,                  No,     Bucket,     Free;
    "/v1/buckets/{bucket}"
        GET    getBucket              buckets::read,              Bucket(&[Read]),        No,     Bucket,     Free;
        PUT    putBucket              buckets::set,               Bucket(&[Admin]),       Change, Bucket,     Free;
        DELETE deleteBucket           buckets::reset,             Bucket(&[Admin]),       Change, Bucket,     Free;
    "/v1/buckets/{bucket}/conversion"
        // Reading needs `Admin` too, because the report of a failed conversion can name a key.
        GET    getConversion          conversions::read,          Bucket(&[Admin]),       No,     Bucket,     Free;
        POST   convertBucket          conversions::begin,         Bucket(&[Admin]),       Change, Bucket,     Free;
        DELETE cancelConversion       conversions::cancel,        Bucket(&[Admin]),       Change, Bucket,     Free;
    "/v1/buckets/{bucket}/indexes"
        GET    getIndexes             indexes::list,              Bucket(&[Read]),        No,     Bucket,     Free;
    "/v1/buckets/{bucket}/indexes/{name}"
        GET    getIndex               indexes::read,              Bucket(&[Read]),        No,     Bucket,     Free;
        PUT    putIndex               indexes::add,               Bucket(&[Admin]),       Change, Bucket,     Free;
        DELETE deleteIndex            indexes::remove,            Bucket(&[Admin]),       Change, Bucket,     Free;
    "/v1/tokens"
        GET    listTokens             tokens::list,               Cluster,                No,     Other,      Free;
        POST   createToken            tokens::create,             Cluster,                Token,  Other,      Free;
    "/v1/tokens/{name}"
        DELETE revokeToken            tokens::revoke,             Cluster,                Token,  Other,      Free;
    "/v1/admin/tokens"
        POST   restoreToken           tokens::restore,            Cluster,                Token,  Other,      Free;
    "/v1/cluster"
        GET    getCluster             cluster::read,              Token,                  No,     Cluster,    Free;
    "/v1/nodes"
        GET    getNodes               nodes::read,                Token,                  No,     Cluster,    Free;
    "/v1/partitions"
        GET    getPartitions          partitions::read,           Token,                  No,     Cluster,    Free;
    "/v1/ring"
        GET    getRing                ring::read,                 Token,                  No,     Cluster,    Free;
    "/v1/staleness"
        GET    getStaleness           staleness::read,            Token,                  No,     Cluster,    Free;
    "/v1/hints"
        GET    getHints               hints::read,                Token,                  No,     Other,      Free;
    "/v1/repair"
        GET    getRepair              repair::read,               Token,                  No,     Cluster,    Free;
    "/v1/transfers"
        GET    getTransfers           transfers::read,            Token,                  No,     Cluster,    Free;
    "/v1/events"
        GET    getEvents              events::read,               Token,                  No,     Cluster,    Free;
    "/v1/local/{bucket}/{key}"
        GET    getLocal               local::read,                Bucket(&[Admin]),       Read,   Local,      Free;
    "/v1/replicas/{bucket}/{key}"
        GET    getReplicas            replicas::read,             Bucket(&[Admin]),       Read,   Local,      Free;
    "/v1/admin/repair"
        POST   beginRepair            repair::begin,              Cluster,                Change, Other,      Free;
    "/v1/admin/log"
        GET    readLog                log::read,                  Cluster,                No,     Other,      Free;
        POST   setLogLevel            log::set,                   Cluster,                Change, Other,      Free;
    "/v1/admin/join"
        POST   planJoin               admin::plan_join,           Cluster,                Change, Other,      Free;
    "/v1/admin/leave"
        POST   leave                  admin::change::<Leave>,     Cluster,                Change, Other,      Free;
    "/v1/admin/stay"
        POST   stay                   admin::change::<Stay>,      Cluster,                Change, Other,      Free;
    "/v1/admin/remove"
        POST   remove                 admin::change::<Remove>,    Cluster,                Change, Other,      Free;
    "/v1/admin/replace"
        POST   replace                admin::change::<Replace>,   Cluster,                Change, Other,      Free;
    "/v1/admin/weight"
        POST   setWeight              admin::change::<Weight>,    Cluster,                Change, Other,      Free;
    "/v1/admin/regions"
        POST   setRegions             admin::change::<Regions>,   Cluster,                Change, Other,      Free;
    "/v1/admin/spread"
        POST   spread                 admin::defaults::spread,    Cluster,                Change, Other,      Free;
    "/v1/admin/defaults"
        POST   setDefaults            admin::defaults::set,       Cluster,                Change, Other,      Free;
    "/v1/admin/zone"
        POST   setZone                admin::change::<Zone>,      Cluster,                Change, Other,      Free;
    "/v1/admin/drain"
        POST   drain                  admin::drain,               Cluster,                Change, Other,      Free;
    "/v1/admin/upgrade"
        POST   upgrade                upgrade::command,           Cluster,                Change, Other,      Free;
    "/v1/admin/recover"
        POST   recover                admin::recover,             Cluster,                Change, Other,      Free;
    "/v1/admin/accept-loss"
        POST   acceptLoss             losses::accept,             Cluster,                Change, Other,      Free;
    "/v1/admin/backup"
        GET    getLastBackup          backup::last,               Token,                  No,     Other,      Free;
        POST   noteBackup             backup::note,               Backups,                Change, Other,      Free;
    "/v1/admin/backup/definitions"
        GET    getBackupDefinitions   backup::definitions,        Backups,                Page,   Other,      Free;
    "/v1/admin/backup/finding"
        POST   reportBackupFinding    backup::report,             Backups,                Change, Other,      Free;
    "/v1/admin/backup/snapshot"
        POST   askForSnapshot         backup::snapshot,           Backups,                Page,   Other,      Free;
    "/v1/admin/backup/survey"
        POST   surveyPartitions       backup::survey,             Backups,                Page,   Other,      Free;
    "/v1/admin/backup/transactions"
        POST   askForTransactionMarks backup::marks,              Backups,                Page,   Other,      Free;
    "/v1/admin/backup/{partition}"
        POST   copyPartition          backup::page,               Backups,                Page,   Other,      Free;
    "/v1/admin/backups"
        GET    getBackups             backup::list,               Backups,                No,     Other,      Free;
        POST   beginBackup            backup::begin,              Backups,                Change, Other,      Free;
    "/livez"
        GET    getLivez               health::live,               Nothing,                No,     Probe,      Free;
    "/readyz"
        GET    getReadyz              health::ready,              Nothing,                No,     Probe,      Free;
    "/metrics"
        GET    getMetrics             health::metrics,            Metrics,                No,     Probe,      Free;
    "/openapi.json"
        GET    getOpenapi             openapi::document,          Nothing,                No,     Other,      Free;
    "/"
        GET    getWelcome             index::page,                Nothing,                No,     Other,      Free;
    "/ui"
        GET    getConsoleWithoutSlash console::page_without_slash, Nothing,                No,     Other,      Free;
    "/ui/"
        GET    getConsole             console::page,              Nothing,                No,     Other,      Free;
    "/ui/{file}"
        GET    getConsoleFile         console::part,              Nothing,                No,     Other,      Free;
}
