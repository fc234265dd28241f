//! The operations of the schema registry that compile or compare schemas. The node that receives a
//! request does that work itself, and the metadata group only checks that its basis is unchanged.

use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::schemas::{
    Registration, Registry, SchemaRecord, SchemaRefusal, SoftDeleted, Version,
};
use quipu_metadata::{MetadataError, Refusal};
use quipu_node::Node;
use quipu_runtime::{Deadline, LogLimiter};
use quipu_schema::limits::FINDINGS_MAX;
use quipu_schema::{Direction, Policy, Schema};
use quipu_types::limits::BATCH_CHECKS_MAX;
use quipu_types::schema::{
    Compatibility, CompatibilityPolicy, SchemaFormat, SchemaGuid, SchemaId, SchemaMode,
    SchemaSettings, Subject, VersionAt,
};
use tokio::sync::Semaphore;

use crate::compiler::{Compiler, Purpose};
use crate::error::{SchemaError, VersionFinding};
use crate::source::{Candidate, Source};

/// Pause between two attempts to confirm the metadata.
const CONFIRM_PAUSE: Duration = Duration::from_millis(100);

/// A schema to add to a subject.
#[derive(Clone, Debug)]
pub struct RegisterSchema {
    pub subject: Subject,
    /// The schema.
    pub source: Source,
    /// The id of an imported schema.
    pub id: Option<SchemaId>,
    /// The number of the version; `None` for the next one.
    pub version: Option<u32>,
    /// The level that the subject gets with its first version, unless it sets one.
    pub initial_compatibility: Option<Compatibility>,
    /// The policy that the subject gets with its first version, unless it sets one.
    pub initial_policy: Option<CompatibilityPolicy>,
    /// Only looks the schema up if the setting `auto_register` is off.
    pub is_automatic: bool,
}

/// A schema to compare with the versions of a subject.
#[derive(Clone, Debug)]
pub struct CheckSchema {
    pub subject: Subject,
    /// The schema.
    pub source: Source,
    /// Compares with this version only. `None` compares with the versions that the level selects.
    pub against: Option<VersionAt>,
    /// Used instead of the subject's level.
    pub compatibility: Option<Compatibility>,
    /// Used instead of the subject's policy.
    pub policy: Option<CompatibilityPolicy>,
}

/// The result of a compatibility check.
#[derive(Clone, Debug)]
pub struct Checked {
    /// Empty if the schema is compatible. Those of the newest version come first.
    pub findings: Vec<VersionFinding>,
    /// The level that was applied.
    pub compatibility: Compatibility,
    /// The policy that was applied.
    pub policy: CompatibilityPolicy,
}

/// Selects a schema.
#[derive(Clone, Copy, Debug)]
pub enum SchemaKey {
    /// By its id.
    Id(SchemaId),
    /// By its GUID.
    Guid(SchemaGuid),
}

/// What a read of the registry includes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions {
    /// Whether soft-deleted versions are visible.
    pub include_deleted: bool,
    /// Whether the text of a Protobuf schema is replaced with its descriptor in base64.
    pub is_serialized: bool,
}

/// A version with its schema.
pub type VersionedSchema = (Version, Arc<SchemaRecord>);

/// The schema registry of a node.
pub struct Schemas {
    pub(crate) node: Arc<Node>,
    pub(crate) compiler: Compiler,
    /// Limits concurrent schema validations, which must not delay the inspections of other topics.
    pub(crate) validating: Arc<Semaphore>,
    /// Limits the log lines about invalid records.
    pub(crate) invalid_log: LogLimiter,
}

impl Schemas {
    /// Creates the registry with an empty cache of compiled schemas.
    #[must_use]
    pub fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            compiler: Compiler::default(),
            validating: Arc::new(Semaphore::new(BATCH_CHECKS_MAX)),
            invalid_log: LogLimiter::default(),
        })
    }

    /// The registry with every change that any node has acknowledged.
    pub async fn current_registry(&self, deadline: Deadline) -> Result<Arc<Registry>, SchemaError> {
        let image = self.node.image();
        // A single node applies a change before it responds, and a confirmation can take 100 ms.
        let is_alone = image.nodes.len() <= 1 && image.founders.len() <= 1;
        while !is_alone && !self.node.confirm_image(deadline).await {
            if deadline.is_past(&self.node.clock) {
                return Err(SchemaError::Unconfirmed);
            }
            tokio::time::sleep(CONFIRM_PAUSE).await;
        }
        Ok(Arc::clone(&self.node.image().schemas))
    }

    /// Returns the version that has the schema, and whether it is new. If another change of the
    /// subject is applied first, the schema is checked again.
    pub async fn register(
        &self,
        request: &RegisterSchema,
        deadline: Deadline,
    ) -> Result<(VersionedSchema, bool), SchemaError> {
        loop {
            let result = self.try_register(request, deadline).await;
            let Err(SchemaError::Metadata(MetadataError::Refused(refusal))) = &result else {
                return result;
            };
            let is_stale = matches!(refusal, Refusal::Schema(SchemaRefusal::Stale { .. }));
            if !is_stale || deadline.is_past(&self.node.clock) {
                return result;
            }
        }
    }

    async fn try_register(
        &self,
        request: &RegisterSchema,
        deadline: Deadline,
    ) -> Result<(VersionedSchema, bool), SchemaError> {
        let subject = &request.subject;
        let registry = self.current_registry(deadline).await?;
        let candidate = self.compile(&registry, &request.source, deadline).await?;
        let record = if request.id.is_none() && request.version.is_none() {
            self.within(deadline, self.known_form(&registry, subject, &candidate, false)).await?
        } else {
            Arc::clone(&candidate.record)
        };

        if request.is_automatic && !registry.effective_settings(Some(subject)).auto_register {
            let version = registry.find(subject.as_str(), record.guid, SoftDeleted::Excluded);
            let version = version.ok_or_else(|| SchemaError::NotAutomatic(subject.clone()))?;
            return Ok(((version, stored(&registry, version.id)?), false));
        }

        let basis = registry.basis(subject, &record.references);
        let compatibility = request.initial_compatibility;
        let policy = request.initial_policy;
        let registration = Registration {
            subject: subject.clone(),
            schema: Arc::clone(&record),
            id: request.id,
            version: request.version,
            initial: SchemaSettings { compatibility, policy, ..SchemaSettings::default() },
            basis: basis.clone(),
        };

        let preview = registry.preview(&registration)?;
        if !preview.is_new {
            return Ok(((preview.version, stored(&registry, preview.version.id)?), false));
        }

        self.within(deadline, self.check_names(&registry, subject, &candidate.schema)).await?;
        let compatibility = basis.compatibility;
        let policy = basis.policy;
        let comparing =
            self.compare(&registry, &candidate.schema, &basis.versions, compatibility, policy);
        let findings = self.within(deadline, comparing).await?;
        if !findings.is_empty() {
            let subject = subject.clone();
            return Err(SchemaError::Incompatible { subject, compatibility, findings });
        }

        let done = self.node.metadata.register_schema(registration, deadline).await?;
        // Another subject may already have the schema, with another text.
        let record = stored(&self.node.image().schemas, done.version.id).unwrap_or(record);
        Ok(((done.version, record), done.is_new))
    }

    /// The version of a subject that has a schema.
    pub async fn look_up(
        &self,
        subject: &Subject,
        source: &Source,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<VersionedSchema, SchemaError> {
        let registry = self.current_registry(deadline).await?;
        registry.version(
            subject,
            VersionAt::Latest,
            SoftDeleted::included_if(options.include_deleted),
        )?;
        let candidate = self.compile(&registry, source, deadline).await?;
        let known = self.known_form(&registry, subject, &candidate, options.include_deleted);
        let guid = self.within(deadline, known).await?.guid;
        let version = registry.find(
            subject.as_str(),
            guid,
            SoftDeleted::included_if(options.include_deleted),
        );
        let version = version.ok_or_else(|| SchemaError::NotRegistered(subject.clone()))?;
        Ok((version, self.shown(&registry, version.id, options, deadline).await?))
    }

    /// Compares a schema with the versions of a subject.
    pub async fn check(
        &self,
        request: &CheckSchema,
        deadline: Deadline,
    ) -> Result<Checked, SchemaError> {
        let subject = &request.subject;
        let registry = self.current_registry(deadline).await?;

        let settings = registry.effective_settings(Some(subject));
        let compatibility = request.compatibility.unwrap_or(settings.compatibility);
        let policy = request.policy.unwrap_or(settings.policy);
        let versions = match request.against {
            None => registry.compared(subject, compatibility),
            Some(at @ VersionAt::Latest) => {
                Vec::from_iter(registry.version(subject, at, SoftDeleted::Excluded).ok())
            }
            Some(at @ VersionAt::Number(version)) => {
                let unknown =
                    |_| SchemaRefusal::UnknownVersion { subject: subject.clone(), version };
                vec![registry.version(subject, at, SoftDeleted::Excluded).map_err(unknown)?]
            }
        };

        let candidate = self.compile(&registry, &request.source, deadline).await?;
        self.within(deadline, self.check_names(&registry, subject, &candidate.schema)).await?;
        let comparing =
            self.compare(&registry, &candidate.schema, &versions, compatibility, policy);
        Ok(Checked { findings: self.within(deadline, comparing).await?, compatibility, policy })
    }

    /// A schema with its id, and the highest id. The metadata is confirmed only if this node does
    /// not have the schema, so consumers can decode records while the metadata group is unavailable.
    pub async fn schema(
        &self,
        key: SchemaKey,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<(SchemaId, Arc<SchemaRecord>, u32), SchemaError> {
        let find = |registry: &Registry| match key {
            SchemaKey::Id(id) => stored(registry, id).map(|_| id),
            SchemaKey::Guid(guid) => registry.id_of(guid).ok_or(SchemaError::UnknownGuid(guid)),
        };

        let mut registry = Arc::clone(&self.node.image().schemas);
        if find(&registry).is_err() {
            registry = self.current_registry(deadline).await?;
        }
        let id = find(&registry)?;
        Ok((id, self.shown(&registry, id, options, deadline).await?, registry.last_id()))
    }

    /// One version of a subject.
    pub async fn version(
        &self,
        subject: &Subject,
        at: VersionAt,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<VersionedSchema, SchemaError> {
        let registry = self.current_registry(deadline).await?;
        let version =
            registry.version(subject, at, SoftDeleted::included_if(options.include_deleted))?;
        Ok((version, self.shown(&registry, version.id, options, deadline).await?))
    }

    /// A registered schema in the form that the caller asked for.
    async fn shown(
        &self,
        registry: &Arc<Registry>,
        id: SchemaId,
        options: ReadOptions,
        deadline: Deadline,
    ) -> Result<Arc<SchemaRecord>, SchemaError> {
        let record = stored(registry, id)?;
        if !options.is_serialized || record.format != SchemaFormat::Protobuf {
            return Ok(record);
        }

        let compiling = self.compiler.compiled(Purpose::Registry, registry, id);
        let text =
            self.within(deadline, compiling).await?.protobuf_serialized().unwrap_or_default();
        Ok(Arc::new(SchemaRecord { text, ..SchemaRecord::clone(&record) }))
    }

    async fn compile(
        &self,
        registry: &Arc<Registry>,
        source: &Source,
        deadline: Deadline,
    ) -> Result<Candidate, SchemaError> {
        let registry = Arc::clone(registry);
        let source = source.clone();
        let job = move || source.compile(&registry);
        self.within(deadline, self.compiler.run(Purpose::Registry, job)).await?
    }

    /// The schema of the subject that a serializer may send as the candidate, or else the candidate.
    /// A serializer does not send the file that was registered, but what its library has kept of it.
    async fn known_form(
        &self,
        registry: &Arc<Registry>,
        subject: &Subject,
        candidate: &Candidate,
        include_deleted: bool,
    ) -> Result<Arc<SchemaRecord>, SchemaError> {
        let new = &candidate.record;
        let subject = subject.as_str();
        if new.format == SchemaFormat::Json
            || registry.find(subject, new.guid, SoftDeleted::included_if(include_deleted)).is_some()
        {
            return Ok(Arc::clone(new));
        }

        for Version { id, .. } in Vec::from_iter(
            registry.versions(subject, SoftDeleted::included_if(include_deleted)).rev(),
        ) {
            let old = stored(registry, id)?;
            if old.name == new.name && old.references == new.references {
                let compiled = self.compiler.compiled(Purpose::Registry, registry, id).await?;
                if compiled.may_be_sent_as(&candidate.schema) {
                    return Ok(old);
                }
            }
        }
        Ok(Arc::clone(new))
    }

    /// Only an import introduces illegal names. Later versions need them to stay compatible.
    async fn check_names(
        &self,
        registry: &Arc<Registry>,
        subject: &Subject,
        new: &Schema,
    ) -> Result<(), SchemaError> {
        let is_import = registry.effective_settings(Some(subject)).mode == SchemaMode::Import;
        let Some(error) = new.illegal_name().filter(|_| !is_import) else { return Ok(()) };
        if let Ok(latest) = registry.version(subject, VersionAt::Latest, SoftDeleted::Excluded) {
            let old = self.compiler.compiled(Purpose::Registry, registry, latest.id).await?;
            if old.illegal_name().is_some() {
                return Ok(());
            }
        }
        Err(SchemaError::malformed(format!(
            "{error}; to migrate a schema with this name, use the mode IMPORT"
        )))
    }

    /// Each comparison is a separate job, so that other requests are served in between.
    async fn compare(
        &self,
        registry: &Arc<Registry>,
        new: &Arc<Schema>,
        versions: &[Version],
        level: Compatibility,
        policy: CompatibilityPolicy,
    ) -> Result<Vec<VersionFinding>, SchemaError> {
        let compiler = &self.compiler;
        let policy = match policy {
            CompatibilityPolicy::Strict => Policy::Strict,
            CompatibilityPolicy::Lenient => Policy::Lenient,
        };
        let directions =
            [(Direction::Backward, level.is_backward()), (Direction::Forward, level.is_forward())];

        let mut findings = Vec::new();
        for version in versions {
            for (direction, is_checked) in directions {
                if !is_checked || findings.len() >= FINDINGS_MAX {
                    continue;
                }
                let old = compiler.compiled(Purpose::Registry, registry, version.id).await?;
                let new = Arc::clone(new);
                let job = move || quipu_schema::compare(&new, &old, direction, policy);
                let found = compiler.run(Purpose::Registry, job).await?;
                let version = version.number;
                let is_backward = direction == Direction::Backward;
                let of_version = |finding| VersionFinding { version, is_backward, finding };
                findings.extend(found.into_iter().map(of_version));
            }
        }

        findings.truncate(FINDINGS_MAX);
        Ok(findings)
    }

    async fn within<T>(
        &self,
        deadline: Deadline,
        work: impl Future<Output = Result<T, SchemaError>>,
    ) -> Result<T, SchemaError> {
        deadline.timeout(&self.node.clock, work).await.unwrap_or(Err(SchemaError::Busy))
    }
}

fn stored(registry: &Registry, id: SchemaId) -> Result<Arc<SchemaRecord>, SchemaError> {
    registry.schema(id).cloned().ok_or(SchemaError::UnknownId(id))
}
