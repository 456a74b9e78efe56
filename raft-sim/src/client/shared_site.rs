//! A site that the environment and the handles of a client share.

use std::any::Any;
use std::cell::{Ref, RefCell, RefMut};
use std::marker::PhantomData;
use std::rc::Rc;

use super::site::AnySite;
use crate::workload::erased::{Entered, MachineType};

const SAME_TYPE: &str = "a site has the type with which it was created";

/// Like `Rc<RefCell<T>>`, but each borrow enters the type of the site's state machine.
pub(super) struct SharedSite<T: ?Sized> {
    /// A trait object, so that a program with a handle does not compile the code that drops a cluster.
    site: Rc<RefCell<dyn AnySite>>,
    machine_type: MachineType,
    kind: PhantomData<fn(&T)>,
}

impl<T: AnySite> SharedSite<T> {
    pub(super) fn new(machine_type: MachineType, create: impl FnOnce() -> T) -> Self {
        let _entered = machine_type.enter(());
        Self {
            site: Rc::new(RefCell::new(create())),
            machine_type,
            kind: PhantomData,
        }
    }

    pub(super) fn borrow(&self) -> Entered<Ref<'_, T>> {
        let site = Ref::map(self.site.borrow(), |site| {
            <dyn Any>::downcast_ref(site).expect(SAME_TYPE)
        });
        self.machine_type.enter(site)
    }

    pub(super) fn borrow_mut(&self) -> Entered<RefMut<'_, T>> {
        let site = RefMut::map(self.site.borrow_mut(), |site| {
            <dyn Any>::downcast_mut(site).expect(SAME_TYPE)
        });
        self.machine_type.enter(site)
    }

    pub(super) fn to_any(&self) -> SharedSite<dyn AnySite> {
        SharedSite {
            site: self.site.clone(),
            machine_type: self.machine_type,
            kind: PhantomData,
        }
    }
}

impl SharedSite<dyn AnySite> {
    pub(super) fn borrow(&self) -> Entered<Ref<'_, dyn AnySite>> {
        self.machine_type.enter(self.site.borrow())
    }

    pub(super) fn borrow_mut(&self) -> Entered<RefMut<'_, dyn AnySite>> {
        self.machine_type.enter(self.site.borrow_mut())
    }
}

impl<T: ?Sized> Clone for SharedSite<T> {
    fn clone(&self) -> Self {
        Self {
            site: self.site.clone(),
            ..*self
        }
    }
}
